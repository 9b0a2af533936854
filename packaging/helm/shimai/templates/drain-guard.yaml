{{- if .Values.drainGuard.enabled }}
# The leader creates this pod on each node with data or a vote, and deletes it when a cordoned node may stop.
apiVersion: v1
kind: PodTemplate
metadata:
  name: shimai-guard
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "guard" }}
template:
  metadata:
    labels: {{ include "shimai.labels" "guard" }}
    # The leader replaces the guards that have another version.
    annotations: {csi.shimai/guard-version: "2"}
  spec:
    {{- include "shimai.idlePod" . | nindent 4 }}
    # Karpenter ignores a pod that tolerates its NoSchedule taint. A guard names its node, and so needs no such toleration.
    tolerations: [{operator: Exists, effect: NoExecute}]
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
