{{- $daemons := list (list "sdc" "client" 9613) }}
{{- if not .Values.external }}
{{- $daemons = concat (list (list "mdm" "manager" 9611) (list "sds" "server" 9612) (list "sds-2" "second-server" 9622)) $daemons }}
{{- end }}
{{- range $daemons }}
{{- $pod := include "system.daemon" (list $ (index . 1) (index . 2)) }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ashlar-{{ index . 0 }}
  namespace: {{ $.Release.Namespace }}
  labels: { ashlar.csi/pod: {{ index . 1 }} }
spec:
  selector:
    matchLabels: { ashlar.csi/pod: {{ index . 1 }} }
  # The operator replaces each pod when the system can do without it.
  updateStrategy: { type: {{ $.Values.external | ternary "RollingUpdate" "OnDelete" }} }
  template:
    metadata:
      labels: { ashlar.csi/pod: {{ index . 1 }} }
      annotations: { ashlar.csi/revision: {{ sha256sum $pod | trunc 12 | quote }} }
    spec:
      {{- $pod | nindent 6 }}
{{- end }}
