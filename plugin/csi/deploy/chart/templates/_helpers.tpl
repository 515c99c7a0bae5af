{{/* What the driver's container has in both roles. */}}
{{- define "ashlar.driver" -}}
name: driver
{{- $image := dig "global" "image" .Values.image .Values.AsMap }}
image: {{ printf "%s:%s" $image.repository ($image.tag | default .Chart.AppVersion | toString) | quote }}
command: [ashlar-csi]
resources: {{ toJson .Values.resources.driver }}
env:
  - { name: CSI_ENDPOINT, value: "unix:///csi/csi.sock" }
  - { name: ASHLAR_CSI_NAME, value: {{ .Values.driverName | quote }} }
  - { name: ASHLAR_CSI_USER, value: {{ .Values.user | quote }} }
  - { name: ASHLAR_CSI_CA, value: /etc/ashlar/authority.pem }
  - { name: ASHLAR_CSI_PASSWORD_FILE, value: /etc/ashlar/password }
{{- end }}

{{/* What every sidecar has beside its image and arguments. */}}
{{- define "ashlar.sidecar" -}}
resources: {{ toJson .Values.resources.sidecars }}
volumeMounts:
  - { name: socket, mountPath: /csi }
{{- end }}

{{- define "ashlar.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The chart of the whole system names the objects and the pull secrets. */}}
{{- define "ashlar.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "ashlar.pullSecrets" -}}
{{ dig "global" "imagePullSecrets" .Values.imagePullSecrets .Values.AsMap | toJson }}
{{- end }}

{{/* Not empty if snapshots are wanted, and Helm knows that the cluster has their CRDs. */}}
{{- define "ashlar.hasSnapshotClasses" -}}
{{ if and .Values.snapshots (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1") }}yes{{ end }}
{{- end }}

{{/* The metadata of a class. Takes the class, and the annotation that makes it the default. */}}
{{- define "ashlar.class" -}}
{{- $class := index . 0 -}}
name: {{ $class.name | toString | quote }}
{{- with $class.labels }}
labels: {{ toJson . }}
{{- end }}
annotations: {{ merge (dict (index . 1) ($class.default | default false | toString)) ($class.annotations | default dict) | toJson }}
{{- end }}

{{/* Helm reads every number as a float, and `0770` as 504. The schema refuses fractions, and a mode without quotes. */}}
{{- define "ashlar.parameters" -}}
{{- with . }}
parameters:
  {{- range $key, $value := . }}
  {{ $key }}: {{ kindIs "float64" $value | ternary (int64 $value) $value | quote }}
  {{- end }}
{{- end }}
{{- end }}
