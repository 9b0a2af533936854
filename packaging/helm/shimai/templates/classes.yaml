{{- with .Values.storageClass }}
{{- if .create }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote .name }}
  labels: {{ include "shimai.labels" "driver" }}
  {{- if .default }}
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
  {{- end }}
provisioner: csi.shimai
allowVolumeExpansion: true
reclaimPolicy: {{ .reclaimPolicy }}
volumeBindingMode: {{ .volumeBindingMode }}
{{- with .mountOptions }}
mountOptions: {{ toJson . }}
{{- end }}
parameters:
  {{- $named := dict "copies" .copies "pool" .pool "csi.storage.k8s.io/fstype" .fsType }}
  {{- range $name, $value := mergeOverwrite $named (.parameters | default dict) }}
  {{ $name }}: {{ quote $value }}
  {{- end }}
{{- end }}
{{- end }}
{{- if and .Values.snapshotClass.create (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1/VolumeSnapshotClass") }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ quote .Values.snapshotClass.name }}
  labels: {{ include "shimai.labels" "driver" }}
driver: csi.shimai
deletionPolicy: {{ .Values.snapshotClass.deletionPolicy }}
{{- end }}
