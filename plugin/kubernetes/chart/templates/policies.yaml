# Refuses two mistakes that would stop daemons without a check.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: ashlar-namespace }
spec:
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [namespaces], resourceNames: [{{ quote .Release.Namespace }}] }
  validations:
    - expression: "false"
      message: Deleting this namespace would stop all Ashlar volumes. Run helm uninstall first.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: ashlar-labels }
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes] }
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != "system:serviceaccount:{{ .Release.Namespace }}:ashlar-operator"
  validations:
    {{- range list "manager" "server" "second-server" "client" }}
    {{- $label := printf "ashlar.csi/%s" . }}
    {{- $new := printf "object.metadata.?labels[?'%s'].orValue('')" $label }}
    {{- $old := printf "oldObject.metadata.?labels[?'%s'].orValue('')" $label }}
    - expression: {{ printf "%s == %s || %s in ['', 'yes', 'no', 'remove', 'package']" $new $old $new | quote }}
      message: The label {{ $label }} must be yes, no, remove or package, in lower case.
    {{- if not $.Values.external }}
    - expression: {{ printf "!(%s in ['yes', 'remove']) || %s in ['yes', 'remove']" $old $new | quote }}
      message: This would stop the daemon at once. Set {{ $label }}=remove, and the operator removes it safely.
    {{- end }}
    {{- end }}
{{- range list "ashlar-namespace" "ashlar-labels" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: {{ . }} }
spec: { policyName: {{ . }}, validationActions: [Deny] }
{{- end }}
