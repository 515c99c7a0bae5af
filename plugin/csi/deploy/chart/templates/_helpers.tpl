{{/* What the driver's container has in both roles. */}}
{{- define "ashlar.driver" -}}
name: driver
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
resources:
  requests: { cpu: 10m, memory: 32Mi }
env:
  - { name: CSI_ENDPOINT, value: "unix:///csi/csi.sock" }
  - { name: ASHLAR_CSI_NAME, value: {{ .Values.driverName | quote }} }
  - { name: ASHLAR_CSI_USER, value: {{ .Values.user | quote }} }
  - { name: ASHLAR_CSI_CA, value: /etc/ashlar/authority.pem }
  - { name: ASHLAR_CSI_PASSWORD_FILE, value: /etc/ashlar/password }
{{- end }}

{{/* What every sidecar has beside its image and arguments. */}}
{{- define "ashlar.sidecar" -}}
resources:
  requests: { cpu: 10m, memory: 32Mi }
volumeMounts:
  - { name: socket, mountPath: /csi }
{{- end }}

{{- define "ashlar.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}
