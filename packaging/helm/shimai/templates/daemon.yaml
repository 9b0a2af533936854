{{- if .Values.daemon.enabled }}
{{- if ((.Values.daemon.resources).limits).cpu }}
{{- fail "a throttled daemon loses its leases; remove daemon.resources.limits.cpu" }}
{{- end }}
{{- include "shimai.checkDirectories" . }}
{{- $http := and (.Values.http).enabled .Values.http | default dict }}
# It has no permissions. Admission rules can allow privileged pods for it, instead of for the default account.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shimai-daemon
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "daemon" }}
{{- /* The daemons may depend on the default account's pull secrets. */}}
{{- with (lookup "v1" "ServiceAccount" .Release.Namespace "default").imagePullSecrets }}
{{- if not ($.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: shimai-daemon
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "daemon" }}
spec:
  selector:
    matchLabels: {{ include "shimai.labels" "daemon" }}
  # The next daemon stops only when the copies of the previous one are in sync again.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1, maxSurge: 0}
  template:
    metadata:
      labels: {{ include "shimai.labels" "daemon" }}
    spec:
      {{- include "shimai.pod" . | nindent 6 }}
      {{- include "shimai.nodes" . | nindent 6 }}
      serviceAccountName: shimai-daemon
      automountServiceAccountToken: false
      # The daemon looks for the users of its devices in all processes, and some kernels refuse ublk in a PID namespace.
      hostPID: true
      terminationGracePeriodSeconds: 45
      {{- if .Values.backupTargets }}
      # An S3 endpoint can be a Service.
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      containers:
        - name: daemon
          {{- include "shimai.image" . | nindent 10 }}
          command:
            - shimaid
            - --pod-mode
            - --no-programs
            - --device-front-end={{ .Values.daemon.frontEnd }}
            {{- with dig "keepFreePercent" 25 .Values.AsMap | int }}
            - {{ printf "--keep-free=%s=%d" $.Values.kubeletDir . | quote }}
            {{- end }}
            {{- range .Values.pools }}
            {{- if .dedicated }}
            - --dedicated-pool={{ .name }}
            {{- end }}
            {{- end }}
            {{- if $http }}
            - {{ printf "--http-listen=%s:%s" ($http.address | default "0.0.0.0") (include "shimai.httpPort" .) | quote }}
            {{- range list "" ".svc" ".svc.cluster.local" }}
            - --http-host=shimai-console.{{ $.Release.Namespace }}{{ . }}
            {{- end }}
            {{- range $http.hosts }}
            - {{ print "--http-host=" . | quote }}
            {{- end }}
            {{- end }}
            {{- if $http.usersSecret }}
            - --http-users=/etc/shimai-http/users/users
            {{- end }}
            {{- if $http.tlsSecret }}
            - --http-tls-certificates=/etc/shimai-http/tls
            {{- end }}
            {{- range .Values.daemon.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "shimai.env" . | nindent 12 }}
            - {name: SHIMAI_STATE_DIR, value: {{ quote .Values.stateDir }}}
            {{- range .Values.daemon.env }}
            - {{ toJson . }}
            {{- end }}
          {{- if $http }}
          ports: [{name: http, containerPort: {{ include "shimai.httpPort" . }}}]
          {{- end }}
          resources: {{ toJson .Values.daemon.resources }}
          securityContext: {privileged: true}
          {{- include "shimai.startupProbe" "shimai" | nindent 10 }}
          volumeMounts:
            - {name: dev, mountPath: /dev}
            - {name: modules, mountPath: /lib/modules, readOnly: true}
            - {name: run, mountPath: {{ quote .Values.runDir }}}
            - {name: state, mountPath: {{ quote .Values.stateDir }}}
            {{- if $http.usersSecret }}
            - {name: http-users, mountPath: /etc/shimai-http/users, readOnly: true}
            {{- end }}
            {{- if $http.tlsSecret }}
            - {name: http-tls, mountPath: /etc/shimai-http/tls, readOnly: true}
            {{- end }}
            # A snapshot freezes the staged file system.
            - {name: kubelet, mountPath: {{ quote .Values.kubeletDir }}, mountPropagation: HostToContainer}
            {{- range $index, $pool := .Values.pools }}
            - {name: pool-{{ $index }}, mountPath: {{ quote $pool.directory }}}
            {{- end }}
            {{- if .Values.backupTargets }}
            - {name: backup-targets, mountPath: /etc/shimai/backup-targets, readOnly: true}
            {{- end }}
      volumes:
        {{- with .Values.backupTargets }}
        # The sources are optional, because a missing one must not keep the daemon from serving volumes.
        - name: backup-targets
          projected:
            defaultMode: 0400
            sources:
              {{- range $target := . }}
              - configMap:
                  name: shimai-backup-targets
                  optional: true
                  items: [{key: {{ quote .name }}, path: {{ .name }}/target.json}]
              - secret:
                  name: {{ quote .secretName }}
                  optional: true
                  items:
                    {{- range list "credentials" "ca.crt" "identity" }}
                    - {key: {{ . }}, path: {{ $target.name }}/{{ . }}}
                    {{- end }}
              {{- end }}
        {{- end }}
        - {name: dev, hostPath: {path: /dev, type: Directory}}
        - {name: modules, hostPath: {path: /lib/modules}}
        - {name: run, hostPath: {path: {{ quote .Values.runDir }}, type: DirectoryOrCreate}}
        - {name: state, hostPath: {path: {{ quote .Values.stateDir }}, type: DirectoryOrCreate}}
        {{- /* A missing Secret must not keep the daemon from serving volumes. The daemon then closes what the Secret protects. */}}
        {{- with $http.usersSecret }}
        - {name: http-users, secret: {secretName: {{ quote . }}, optional: true, defaultMode: 0400}}
        {{- end }}
        {{- with $http.tlsSecret }}
        - name: http-tls
          secret:
            secretName: {{ quote . }}
            optional: true
            defaultMode: 0400
            items: [{key: tls.crt, path: server-cert.pem}, {key: tls.key, path: server-key.pem}]
        {{- end }}
        - {name: kubelet, hostPath: {path: {{ quote .Values.kubeletDir }}, type: Directory}}
        {{- range $index, $pool := .Values.pools }}
        - {name: pool-{{ $index }}, hostPath: {path: {{ quote $pool.directory }}, type: DirectoryOrCreate}}
        {{- end }}
{{- end }}
