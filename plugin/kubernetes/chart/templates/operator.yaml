{{- if not .Values.external }}
{{- if and .Values.singleNode (ne (int .Values.copies) 2) }}
{{- fail "singleNode runs two data servers, so copies must be 2" }}
{{- end }}
{{- $settings := pick .Values "nodes" "fileSize" "copies" "placementGroups" "managers" "singleNode" "faultSetLabel" "consolePort" }}
{{- $_ := merge $settings (pick .Values "drain" "upgrade" "deleteData" "forceUninstall") }}
{{- $_ := set $settings "disks" (join "," .Values.disks) }}
{{- $_ := set $settings "image" (include "system.image" .) }}
{{- $_ := set $settings "imagePullSecrets" .Values.global.imagePullSecrets }}
{{- $_ := set $settings "revision" .Release.Revision }}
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
---
apiVersion: batch/v1
kind: Job
metadata:
  name: ashlar-uninstall
  namespace: {{ .Release.Namespace }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      {{- include "system.operator" (list . "uninstall") | nindent 6 }}
{{- end }}
