{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: shimai-privileged
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "driver" }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:openshift:scc:privileged"}
subjects:
  - {kind: ServiceAccount, name: shimai-csi, namespace: {{ .Release.Namespace }}}
  - {kind: ServiceAccount, name: shimai-daemon, namespace: {{ .Release.Namespace }}}
{{- end }}
