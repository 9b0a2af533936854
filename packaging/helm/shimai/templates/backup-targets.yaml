{{- $files := dict }}
{{- range .Values.backupTargets }}
{{- if hasKey $files .name }}
{{- fail (printf "two backup targets have the name %s; rename one" .name) }}
{{- end }}
{{- $_ := dict "url" .url "encrypt-to" (.encryptTo | default list) | toJson | set $files .name }}
{{- if $.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1/VolumeSnapshotClass" }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: shimai-{{ .name }}
  labels: {{ include "shimai.labels" "driver" }}
driver: csi.shimai
deletionPolicy: {{ .deletionPolicy | default "Retain" }}
parameters: {backup-target: {{ quote .name }}}
{{- end }}
{{- end }}
{{- if and $files .Values.daemon.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: shimai-backup-targets
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "daemon" }}
data: {{ toJson $files }}
{{- end }}
