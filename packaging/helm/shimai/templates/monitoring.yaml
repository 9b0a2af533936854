{{- $http := .Values.http | default dict }}
{{- $prometheus := .Values.prometheus | default dict }}
{{- $labels := merge (include "shimai.labels" "daemon" | fromJson) ($prometheus.labels | default dict) }}
{{- if and $http.enabled (not .Values.daemon.enabled) }}
{{- fail "http.enabled applies only to the chart's daemons; start those on the hosts with --http-listen" }}
{{- end }}
{{- if $http.enabled }}
# Each daemon serves the console of the whole cluster.
apiVersion: v1
kind: Service
metadata:
  name: shimai-console
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "daemon" }}
spec:
  selector: {{ include "shimai.labels" "daemon" }}
  sessionAffinity: ClientIP
  ports:
    - {name: http, port: {{ include "shimai.httpPort" . }}, targetPort: http}
{{- end }}
{{- if $prometheus.podMonitor }}
{{- if not $http.enabled }}
{{- fail "prometheus.podMonitor needs the daemons' HTTP port; set http.enabled=true" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: shimai
  namespace: {{ .Release.Namespace }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{ include "shimai.labels" "daemon" }}
  podMetricsEndpoints:
    {{- /* The alerts name the instance, and a node's name is more useful than its address. */}}
    {{- $instance := dict "action" "replace" "sourceLabels" (list "__meta_kubernetes_pod_node_name") "targetLabel" "instance" }}
    {{- $endpoint := dict "port" "http" "scheme" (empty $http.tlsSecret | ternary "http" "https") "relabelings" (list $instance) }}
    - {{ mergeOverwrite $endpoint ($prometheus.endpoint | default dict) | toJson }}
{{- end }}
{{- if $prometheus.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: shimai
  namespace: {{ .Release.Namespace }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
