{{- if .Values.drainGuard.enabled }}
# The leader creates this pod on each node with a copy or a vote, and deletes it when a cordoned node may stop.
apiVersion: v1
kind: PodTemplate
metadata:
  name: shimai-guard
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "guard" }}
template:
  metadata:
    labels: {{ include "shimai.labels" "guard" }}
  spec:
    {{- include "shimai.idlePod" . | nindent 4 }}
    tolerations: [{operator: Exists}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shimai-guard
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "guard" }}
spec:
  selector:
    matchLabels: {{ include "shimai.labels" "guard" }}
  # This allows no eviction. `maxUnavailable: 0` would need an owner that can be scaled.
  minAvailable: 10000
{{- end }}
