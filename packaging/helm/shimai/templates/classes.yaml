{{- with .Values.storageClass }}
{{- if .create }}
{{- $named := dict "copies" .copies "pool" .pool "csi.storage.k8s.io/fstype" .fsType }}
{{- $parameters := mergeOverwrite $named (.parameters | default dict) }}
{{- /* The API server would refuse these changes only after Helm has applied the other objects. */}}
{{- $existing := and $.Release.IsUpgrade (lookup "storage.k8s.io/v1" "StorageClass" "" (toString .name)) }}
{{- if $existing }}
{{- $current := merge (pick $existing "reclaimPolicy" "volumeBindingMode") ($existing.parameters | default dict) }}
{{- range $name, $value := merge (pick . "reclaimPolicy" "volumeBindingMode") $parameters }}
{{- if ne (quote $value) (quote (get $current $name)) }}
{{- $class := $existing.metadata.name }}
{{- fail (printf "Kubernetes cannot change %s of the StorageClass %s from %s to %s; keep the earlier value, or run `kubectl delete storageclass %s` and upgrade again, which does not change its volumes" $name $class (quote (get $current $name)) (quote $value) $class) }}
{{- end }}
{{- end }}
{{- end }}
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
  {{- range $name, $value := $parameters }}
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
