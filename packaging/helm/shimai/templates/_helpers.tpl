{{/* The objects have fixed names, because a cluster can have only one driver of this name. */}}

{{/* The labels of the given component. The controllers select pods by them. */}}
{{- define "shimai.labels" -}}
{{ dict "app.kubernetes.io/name" "shimai" "app.kubernetes.io/component" . | toJson }}
{{- end }}

{{- define "shimai.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* What all pods share. On the host's network, they do not depend on the network plugin. */}}
{{- define "shimai.pod" -}}
hostNetwork: true
enableServiceLinks: false
priorityClassName: system-node-critical
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
  - name: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "shimai.nodes" -}}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") (.Values.nodeSelector | default dict) | toJson }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* These variables also make `kubectl exec ... shimai status` work. */}}
{{- define "shimai.env" -}}
- {name: SHIMAI_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
- {name: SHIMAI_RUN_DIR, value: {{ quote .Values.runDir }}}
{{- end }}

{{- define "shimai.unprivileged" -}}
securityContext:
  runAsUser: 65534
  runAsNonRoot: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A pod that only exists. */}}
{{- define "shimai.idlePod" -}}
{{ include "shimai.pod" . }}
automountServiceAccountToken: false
terminationGracePeriodSeconds: 0
containers:
  - name: idle
    {{- include "shimai.image" . | nindent 4 }}
    command: [sleep, infinity]
    {{- include "shimai.unprivileged" . | nindent 4 }}
{{- end }}

{{/* A startup probe costs nothing once it has passed. Its threshold is too high to restart the container. */}}
{{- define "shimai.startupProbe" -}}
startupProbe:
  exec: {command: [{{ . }}, ready]}
  periodSeconds: 2
  timeoutSeconds: 10
  failureThreshold: 100000000
{{- end }}

{{/* A value that an installed chart may lack needs its default in the template too, because `--reuse-values` leaves it out. */}}
{{- define "shimai.hasPolicies" -}}
{{ if dig "admissionPolicies" "enabled" true .Values.AsMap }}true{{ end }}
{{- end }}

{{- define "shimai.httpPort" -}}
{{ dig "http" "port" 9942 .Values.AsMap }}
{{- end }}

{{/* The binding of the given admission policy, and the beginning of that policy. The caller continues its `spec`. */}}
{{- define "shimai.policy" -}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ . }}
  labels: {{ include "shimai.labels" "driver" }}
spec:
  policyName: {{ . }}
  validationActions: [Deny]
  {{- if eq . "shimai-csi-guard-image" }}
  paramRef:
    selector:
      matchLabels: {{ include "shimai.labels" "driver" }}
    parameterNotFoundAction: Deny
  {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ . }}
  labels: {{ include "shimai.labels" "driver" }}
spec:
  failurePolicy: Fail
{{- end }}

{{/* Refuses an upgrade that would hide a directory from the daemons, as one without the earlier values does. */}}
{{- define "shimai.checkDirectories" -}}
{{- $running := lookup "apps/v1" "DaemonSet" .Release.Namespace "shimai-daemon" }}
{{- $accepted := dig "metadata" "annotations" "csi.shimai/unused-directories" "" $running | splitList "," }}
{{- range .Values.pools }}
{{- $accepted = append $accepted .directory }}
{{- end }}
{{- range dig "spec" "template" "spec" "volumes" list $running }}
{{- $path := dig "hostPath" "path" "" . }}
{{- if and (has .name (list "state" "run")) (ne $path (get $.Values (print .name "Dir"))) }}
{{- fail (printf "the daemons use %s; set %sDir to that directory" $path .name) }}
{{- else if and (hasPrefix "pool-" .name) (not (has $path $accepted)) }}
{{- $command := printf "kubectl -n %s annotate --overwrite daemonset shimai-daemon csi.shimai/unused-directories=%s" $.Release.Namespace $path }}
{{- fail (printf "the daemons would lose the pool in %s; keep it in `pools`, or run `shimai pool delete` and `%s`" $path $command) }}
{{- end }}
{{- end }}
{{- end }}
