{{- if not .Values.external }}
{{- if and .Values.singleNode (ge (int .Values.copies) 3) }}
{{- fail "singleNode runs two data servers, so copies must be 2" }}
{{- end }}
{{- $settings := pick .Values "nodes" "fileSize" "copies" "placementGroups" "transport" "managers" "singleNode" "faultSetLabel" "zoneLabel" "consolePort" }}
{{- $_ := merge $settings (pick .Values "drain" "upgrade" "deleteData" "forceUninstall" "failover" "policies" "erasureCoding") }}
{{- $_ := set $settings "disks" (join "," .Values.disks) }}
{{- $_ := set $settings "image" (include "system.image" .) }}
{{- $_ := set $settings "imagePullSecrets" .Values.global.imagePullSecrets }}
{{- $_ := set $settings "hasBackupStores" (not (empty .Values.backupStores)) }}
{{- $_ := set $settings "stateDirectory" (include "system.stateDirectory" .) }}
{{- /* A rendered chart always has revision 1. The operator resumes when the number changes. */}}
{{- $_ := set $settings "revision" (ternary .Release.Revision 0 (empty .Values.uninstall)) }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace "ashlar-settings" }}
{{- if ne ((fromJson .data.json).stateDirectory | default "/var/lib/ashlar") $settings.stateDirectory }}
{{- fail "stateDirectory cannot be changed: the daemons would lose their identities" }}
{{- end }}
{{- end }}
{{- range $name, $policy := .Values.policies }}
{{- if and $policy.store (not (hasKey (default dict $.Values.backupStores) $policy.store)) }}
{{- fail (printf "policies.%s names the store %s, which is not in backupStores" $name $policy.store) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: { name: ashlar-settings, namespace: {{ .Release.Namespace }} }
data:
  json: {{ toJson $settings | quote }}
---
# The operator fills this and the next four objects.
apiVersion: v1
kind: ConfigMap
metadata: { name: ashlar-state, namespace: {{ .Release.Namespace }} }
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: { name: ashlar-operator, namespace: {{ .Release.Namespace }} }
{{- range list "ashlar-csi" "ashlar-join" "ashlar-manager-join" }}
---
apiVersion: v1
kind: Secret
metadata: { name: {{ . }}, namespace: {{ $.Release.Namespace }} }
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: ashlar-operator, namespace: {{ .Release.Namespace }} }
spec:
  replicas: {{ .Values.operator.replicas }}
  selector:
    matchLabels: &labels
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: operator
  # The old operator stays until the new image is known to start.
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  template:
    metadata:
      labels: *labels
    spec:
      topologySpreadConstraints:
        - { maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: { matchLabels: *labels } }
      {{- include "system.operator" (list . "operator") | nindent 6 }}
          # Ready once the pool has served data.
          readinessProbe:
            httpGet: { path: /ready, port: 9614 }
            periodSeconds: 2
            timeoutSeconds: 5
{{- /* `helm template` finds no namespace. kubectl knows no hooks, and would run the Job at once. */}}
{{- if or .Values.uninstall (lookup "v1" "Namespace" "" "kube-system") }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: ashlar-uninstall
  namespace: {{ .Release.Namespace }}
  {{- if not .Values.uninstall }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
  {{- end }}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      {{- include "system.operator" (list . "uninstall") | nindent 6 }}
{{- end }}
{{- else if or .Values.policies (.Values.failover).enabled }}
{{- fail "policies and failover need the operator, which external=true leaves out" }}
{{- end }}
