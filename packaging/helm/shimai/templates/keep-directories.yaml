{{- /* The rule of "shimai.checkDirectories", for tools that only render the chart. Helm refuses earlier, before it changes anything. */}}
{{- if and .Values.daemon.enabled (include "shimai.hasPolicies" .) }}
{{ include "shimai.policy" "shimai-directories" }}
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [daemonsets], resourceNames: [shimai-daemon]}
  variables:
    - name: lost
      expression: >-
        oldObject.spec.template.spec.volumes.filter(old, has(old.hostPath) && !object.spec.template.spec.volumes.exists(it,
        it.?hostPath.?path.orValue('') == old.hostPath.path && it.name.split('-')[0] == old.name.split('-')[0]))
    - name: unused
      expression: oldObject.metadata.?annotations[?'csi.shimai/unused-directories'].orValue('').split(',')
  validations:
    - message: the daemons would lose their state; keep the earlier values of stateDir and runDir
      expression: variables.lost.all(it, !(it.name in ['state', 'run']))
    - message: >-
        the daemons would lose the directory of a pool; keep it in `pools`, or run `shimai pool delete` and
        `kubectl -n {{ .Release.Namespace }} annotate --overwrite daemonset shimai-daemon csi.shimai/unused-directories=DIRECTORY`
      expression: variables.lost.all(it, !it.name.startsWith('pool-') || it.hostPath.path in variables.unused)
{{- end }}
