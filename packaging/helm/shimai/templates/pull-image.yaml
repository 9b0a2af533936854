{{- /* Tools that only render the chart would also run these hooks at the installation, before the service account exists. */}}
{{- if and .Values.pullBeforeUpgrade .Values.daemon.enabled (or .Values.argoCD .Release.IsUpgrade (lookup "v1" "Namespace" "" "kube-system")) }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: shimai-image
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "image" }}
  annotations:
    {{- if .Values.argoCD }}
    argocd.argoproj.io/hook: PreSync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
    {{- else }}
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
    {{- end }}
spec:
  selector:
    matchLabels: {{ include "shimai.labels" "image" }}
  template:
    metadata:
      labels: {{ include "shimai.labels" "image" }}
    spec:
      {{- include "shimai.idlePod" . | nindent 6 }}
      {{- include "shimai.nodes" . | nindent 6 }}
{{- if not .Values.argoCD }}
      # On OpenShift, the default account may not use the host's network.
      serviceAccountName: shimai-csi
---
# Helm waits for the Job of a hook, but not for its DaemonSet.
apiVersion: batch/v1
kind: Job
metadata:
  name: shimai-wait-for-image
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "wait-for-image" }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  template:
    metadata:
      labels: {{ include "shimai.labels" "wait-for-image" }}
    spec:
      {{- include "shimai.pod" . | nindent 6 }}
      {{- /*
      A dead node has a NoExecute taint, and must not get this pod. Kubernetes adds a toleration for that taint unless the pod has
      one with its key, so the pod has one whose value never matches.
      */}}
      {{- $tolerations := list (dict "operator" "Exists" "effect" "NoSchedule") }}
      {{- range list "node.kubernetes.io/not-ready" "node.kubernetes.io/unreachable" }}
      {{- $tolerations = append $tolerations (dict "key" . "value" "never" "effect" "NoExecute") }}
      {{- end }}
      {{- $placement := dict "nodeSelector" .Values.nodeSelector "tolerations" $tolerations }}
      {{- include "shimai.nodes" (dict "Values" $placement) | nindent 6 }}
      serviceAccountName: shimai-csi
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 0
      containers:
        - name: wait
          {{- include "shimai.image" . | nindent 10 }}
          command: [shimai-csi, wait-for-image]
          {{- include "shimai.unprivileged" . | nindent 10 }}
{{- end }}
{{- end }}
