apiVersion: v1
kind: ServiceAccount
metadata:
  name: shimai-csi
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "driver" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: shimai-csi
  labels: {{ include "shimai.labels" "driver" }}
rules:
  # Provisioning, deletion and growth
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, patch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  # Snapshots
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotclasses], verbs: [get]}
  # Addresses, zones, cordons, and the taints of a lost or resyncing node
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
  # The pods of a lost node or of a failed device
  - {apiGroups: [""], resources: [pods], verbs: [list, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: shimai-csi
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "driver" }}
rules:
  # The free space, for the scheduler
  - {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [list, create, patch, delete]}
  # Forming the cluster. RBAC cannot limit `create` to a name.
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [shimai-cluster], verbs: [list, watch, patch]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [shimai-join], verbs: [get, list, watch, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [watch, patch]}
  # Choosing the driver that runs the controllers
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [shimai-controllers], verbs: [get, patch]}
  # The drain guard
  - {apiGroups: [""], resources: [podtemplates], resourceNames: [shimai-guard], verbs: [list, watch, patch]}
  {{- if .Values.drainGuard.enabled }}
  - {apiGroups: [""], resources: [pods], verbs: [create]}
  {{- end }}
{{- range list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ . }}Binding
metadata:
  name: shimai-csi
  {{- if eq . "Role" }}
  namespace: {{ $.Release.Namespace }}
  {{- end }}
  labels: {{ include "shimai.labels" "driver" }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ . }}, name: shimai-csi}
subjects:
  - {kind: ServiceAccount, name: shimai-csi, namespace: {{ $.Release.Namespace }}}
{{- end }}
