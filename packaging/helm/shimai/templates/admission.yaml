{{- /*
Each node has the driver's token, and RBAC can limit it only to kinds of objects. These policies limit it to the objects and fields
that the controllers write. `dyn` turns off the type check where one expression serves several kinds.
*/}}

{{- define "shimai.policy.metadata" -}}
matchConstraints:
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes, pods, podtemplates, persistentvolumeclaims, persistentvolumeclaims/status]}
validations:
  {{- $provisioning := list "volume.kubernetes.io/selected-node" "volume.kubernetes.io/storage-provisioner" "volume.beta.kubernetes.io/storage-provisioner" }}
  {{- range $field, $others := dict "labels" list "annotations" $provisioning }}
  - message: shimai-csi may change only its own {{ $field }}
    expression: >-
      [object, oldObject].all(it, it.metadata.?{{ $field }}.orValue({}).all(key,
      key.startsWith('csi.shimai/') || key in {{ toJson $others }} || object.metadata.?{{ $field }}[?key] == oldObject.metadata.?{{ $field }}[?key]))
  {{- end }}
  - message: shimai-csi may change only its own finalizers
    expression: >-
      object.metadata.?finalizers.orValue([]).filter(it, !it.startsWith('csi.shimai/')) ==
      oldObject.metadata.?finalizers.orValue([]).filter(it, !it.startsWith('csi.shimai/'))
  # The garbage collector deletes an object whose owner does not exist.
  - message: shimai-csi may not change owners
    expression: object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences
  - message: shimai-csi may not change the specification of a pod, a pod template or a claim
    expression: request.kind.kind == 'Node' || dyn(object).?spec == dyn(oldObject).?spec && dyn(object).?template == dyn(oldObject).?template
{{- end }}

{{- define "shimai.policy.nodes" -}}
matchConstraints:
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}
validations:
  - message: shimai-csi may change only its own taints in the specification of a Node
    expression: >-
      {{- range list "unschedulable" "podCIDR" "podCIDRs" "providerID" "configSource" }}
      object.spec.?{{ . }} == oldObject.spec.?{{ . }} &&
      {{- end }}
      object.spec.?taints.orValue([]).filter(it, !it.key.startsWith('csi.shimai/') || it.effect == 'NoExecute') ==
      oldObject.spec.?taints.orValue([]).filter(it, !it.key.startsWith('csi.shimai/') || it.effect == 'NoExecute')
{{- end }}

{{- define "shimai.policy.new-pods" -}}
matchConstraints:
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
validations:
  - message: shimai-csi may create only drain guards; exempt this namespace from webhooks that change pods
    expression: >-
      object.metadata.name == 'shimai-guard-' + object.spec.?nodeName.orValue('') &&
      object.metadata.?labels[?'app.kubernetes.io/component'].orValue('') == 'guard' &&
      object.spec.?serviceAccountName.orValue('default') == 'default' &&
      {{- range list "volumes" "initContainers" "hostPID" "hostIPC" "resourceClaims" }}
      !has(object.spec.{{ . }}) &&
      {{- end }}
      object.spec.containers.all(it,
      {{- range list "args" "envFrom" "lifecycle" "startupProbe" "livenessProbe" "readinessProbe" }}
      !has(it.{{ . }}) &&
      {{- end }}
      it.?command.orValue([]) == ['sleep', 'infinity'] &&
      it.?env.orValue([]).all(variable, !has(variable.valueFrom)) &&
      it.?securityContext.?runAsUser.orValue(0) != 0 &&
      !it.?securityContext.?privileged.orValue(false) &&
      !it.?securityContext.?allowPrivilegeEscalation.orValue(true) &&
      !it.?securityContext.?capabilities.?add.hasValue())
{{- end }}

{{- /*
A webhook can point all images to a mirror, so a guard may also have the image of all driver pods. The token cannot create, delete
or relabel those. The API server looks for them before it checks the user, so only a guard may match: "new-pods" requires that label.
*/}}
{{- define "shimai.policy.guard-image" -}}
paramKind: {apiVersion: v1, kind: Pod}
matchConstraints:
  namespaceSelector:
    matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
  objectSelector:
    matchLabels: {app.kubernetes.io/component: guard}
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
validations:
  - message: shimai-csi may create only drain guards with the image of the chart or of all driver pods; let the rollout of shimai-csi finish
    expression: >-
      object.spec.containers.all(it, it.image == {{ (include "shimai.image" . | fromYaml).image | quote }} ||
      params.spec.containers.exists(driver, driver.name == 'driver' && driver.image == it.image))
{{- end }}

{{- define "shimai.policy.deleted-pods" -}}
matchConstraints:
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}
validations:
  - message: shimai-csi may delete only drain guards and pods with a claim
    expression: >-
      request.namespace == {{ quote .Release.Namespace }} && oldObject.metadata.name.startsWith('shimai-guard-') ||
      oldObject.spec.?volumes.orValue([]).exists(it, has(it.persistentVolumeClaim) || has(it.ephemeral))
{{- end }}

{{- define "shimai.policy.volumes" -}}
matchConstraints:
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [persistentvolumes]}
validations:
  - message: shimai-csi may write only the PersistentVolumes of its own driver
    expression: "[object, oldObject].all(it, it == null || it.spec.?csi.?driver.orValue('') == 'csi.shimai')"
  # A kubelet may read the Secrets that the volumes of its pods name.
  - message: shimai-csi may not name a Secret in a PersistentVolume
    expression: >-
      request.operation != 'CREATE' || !(true in [
      {{- range list "nodeStage" "nodePublish" "nodeExpand" "controllerPublish" "controllerExpand" }}
      object.spec.?csi.?{{ . }}SecretRef.hasValue(),
      {{- end }}
      ])
{{- end }}

{{- define "shimai.policy.snapshots" -}}
matchConstraints:
  resourceRules:
    - {apiGroups: [snapshot.storage.k8s.io], apiVersions: ["*"], operations: [UPDATE], resources: [volumesnapshotcontents, volumesnapshotcontents/status]}
validations:
  - message: shimai-csi may write only the VolumeSnapshotContents of its own driver, and not their specification
    expression: oldObject.spec.driver == 'csi.shimai' && object.spec == oldObject.spec
{{- end }}

{{- define "shimai.policy.records" -}}
matchConstraints:
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}
    - {apiGroups: [coordination.k8s.io], apiVersions: [v1], operations: [CREATE], resources: [leases]}
validations:
  - message: shimai-csi may create only the ConfigMap shimai-cluster and the Lease shimai-controllers
    expression: "object.metadata.name == (request.kind.kind == 'Lease' ? 'shimai-controllers' : 'shimai-cluster')"
{{- end }}

{{- if include "shimai.hasPolicies" . }}
{{- range list "metadata" "nodes" "new-pods" "guard-image" "deleted-pods" "volumes" "snapshots" "records" }}
{{ include "shimai.policy" (print "shimai-csi-" .) }}
  matchConditions:
    - name: driver
      expression: request.userInfo.username == 'system:serviceaccount:{{ $.Release.Namespace }}:shimai-csi'
  {{- include (print "shimai.policy." .) $ | nindent 2 }}
{{- end }}
{{- end }}
