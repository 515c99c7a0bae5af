{{- if not .Values.external }}
# Only the operator and the uninstall hook have these rights. The daemons get no API token.
apiVersion: v1
kind: ServiceAccount
metadata: { name: ashlar-operator, namespace: {{ .Release.Namespace }} }
---
# The fixed name makes Helm refuse a second release, which would fight over the nodes' labels.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: ashlar-operator }
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [list, patch] }
  - { apiGroups: [""], resources: [events], verbs: [create] }
  {{- if (.Values.failover).enabled }}
  - { apiGroups: [""], resources: [pods], verbs: [list, delete] }
  - { apiGroups: [""], resources: [persistentvolumes], verbs: [list] }
  - { apiGroups: [""], resources: [nodes/status], verbs: [get, patch] }
  {{- end }}
  - { apiGroups: [""], resources: [namespaces], resourceNames: [{{ .Release.Namespace }}], verbs: [patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: ashlar-operator, namespace: {{ .Release.Namespace }} }
rules:
  - { apiGroups: [""], resources: [pods], verbs: [list, create, patch, delete] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [ashlar-settings, ashlar-state], verbs: [get, patch] }
  - { apiGroups: [""], resources: [secrets], resourceNames: [ashlar-admin, ashlar-csi, ashlar-join, ashlar-manager-join], verbs: [get, patch] }
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - { apiGroups: [apps], resources: [daemonsets], verbs: [list] }
  - { apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list, create, delete] }
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [ashlar-operator], verbs: [get, patch] }
{{- range list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ . }}Binding
metadata: { name: ashlar-operator{{ if eq . "Role" }}, namespace: {{ $.Release.Namespace }}{{ end }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: {{ . }}, name: ashlar-operator }
subjects:
  - { kind: ServiceAccount, name: ashlar-operator, namespace: {{ $.Release.Namespace }} }
{{- end }}
{{- end }}
