apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.shimai
  labels: {{ include "shimai.labels" "driver" }}
spec:
  storageCapacity: true
  # The catalog records attachments, and ends them with their leases.
  attachRequired: false
  fsGroupPolicy: File
  seLinuxMount: {{ .Values.seLinuxMount | default false }}
  volumeLifecycleModes: [Persistent]
---
# The leader writes a join token here for each waiting node. A token gives access to all volumes.
apiVersion: v1
kind: Secret
metadata:
  name: shimai-join
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "driver" }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: shimai-csi
  namespace: {{ .Release.Namespace }}
  labels: {{ include "shimai.labels" "driver" }}
spec:
  selector:
    matchLabels: {{ include "shimai.labels" "driver" }}
  template:
    metadata:
      labels: {{ include "shimai.labels" "driver" }}
      annotations: {kubectl.kubernetes.io/default-container: driver}
    spec:
      {{- include "shimai.pod" . | nindent 6 }}
      {{- include "shimai.nodes" . | nindent 6 }}
      serviceAccountName: shimai-csi
      containers:
        - name: driver
          {{- include "shimai.image" . | nindent 10 }}
          command:
            - shimai-csi
            - {{ printf "--endpoint=%s/plugins/csi.shimai/csi.sock" .Values.kubeletDir | quote }}
            - {{ printf "--registration-dir=%s/plugins_registry" .Values.kubeletDir | quote }}
            - --kubernetes-pod=$(POD_NAME)
            - --voters={{ .Values.voters }}
            {{- range $name, $value := .Values.storageNodeSelector }}
            - {{ printf "--storage-node-label=%s=%s" $name $value | quote }}
            {{- end }}
            {{- if not .Values.nodeLoss.enabled }}
            - --ignore-node-loss
            {{- end }}
            {{- if not .Values.daemon.enabled }}
            - --host-daemon
            {{- end }}
            {{- with int .Values.removeDeletedNodesAfterSeconds }}
            - --remove-deleted-nodes-after={{ . }}
            {{- end }}
            {{- range .Values.pools }}
            {{- $kind := dict (empty .thin | ternary "directory" "thin-directory") (dict "path" .directory) }}
            - {{ dict "name" .name "kind" $kind "nodes" (.nodes | default list) | toJson | printf "--pool=%s" | quote }}
            {{- end }}
          env:
            {{- include "shimai.env" . | nindent 12 }}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- range .Values.driver.env }}
            - {{ toJson . }}
            {{- end }}
          resources: {{ toJson .Values.driver.resources }}
          securityContext: {privileged: true}
          {{- include "shimai.startupProbe" "shimai-csi" | nindent 10 }}
          volumeMounts:
            - {name: dev, mountPath: /dev}
            - {name: run, mountPath: {{ quote .Values.runDir }}}
            - {name: kubelet, mountPath: {{ quote .Values.kubeletDir }}, mountPropagation: Bidirectional}
            {{- if .Values.seLinuxMount }}
            # Without these, mount(8) takes SELinux for disabled, and drops the option `context`.
            - {name: selinux, mountPath: /sys/fs/selinux}
            - {name: selinux-config, mountPath: /etc/selinux/config, readOnly: true}
            {{- end }}
        {{- if .Values.daemon.enabled }}
        # Fails the devices of a daemon that does not return, so it has to be outside the daemon's pod.
        - name: device-guard
          {{- include "shimai.image" . | nindent 10 }}
          command: [shimai, guard-devices]
          env:
            {{- include "shimai.env" . | nindent 12 }}
            {{- range .Values.daemon.env }}
            - {{ toJson . }}
            {{- end }}
          resources: {requests: {cpu: 10m, memory: 16Mi}}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: dev, mountPath: /dev}
            - {name: run, mountPath: {{ quote .Values.runDir }}}
        {{- end }}
      volumes:
        - {name: dev, hostPath: {path: /dev, type: Directory}}
        - {name: run, hostPath: {path: {{ quote .Values.runDir }}, type: DirectoryOrCreate}}
        - {name: kubelet, hostPath: {path: {{ quote .Values.kubeletDir }}, type: Directory}}
        {{- if .Values.seLinuxMount }}
        - {name: selinux, hostPath: {path: /sys/fs/selinux, type: Directory}}
        - {name: selinux-config, hostPath: {path: /etc/selinux/config, type: File}}
        {{- end }}
