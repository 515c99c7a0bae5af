{{- if and (not .Values.external) .Values.consolePort (.Values.consoleService).type }}
apiVersion: v1
kind: Service
metadata:
  name: ashlar-console
  namespace: {{ .Release.Namespace }}
  annotations: {{ toJson .Values.consoleService.annotations }}
spec:
  type: {{ .Values.consoleService.type }}
  selector: { ashlar.csi/pod: manager }
  sessionAffinity: ClientIP
  ports:
    - { name: https, appProtocol: https, port: 443, targetPort: {{ .Values.consolePort }} }
{{- end }}
