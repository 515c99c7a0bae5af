{{- if and .Values.monitoring.enabled (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1") }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: ashlar
  namespace: {{ .Release.Namespace }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchExpressions:
      - { key: ashlar.csi/pod, operator: In, values: [manager, server, second-server, client] }
  podMetricsEndpoints:
    - port: metrics
{{- end }}
