{{- range .Values.storageClasses }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  {{- include "ashlar.class" (list . "storageclass.kubernetes.io/is-default-class") | nindent 2 }}
provisioner: {{ $.Values.driverName }}
allowVolumeExpansion: true
volumeBindingMode: Immediate
reclaimPolicy: {{ .reclaimPolicy | default "Delete" }}
{{- with .mountOptions }}
mountOptions: {{ toJson . }}
{{- end }}
{{- include "ashlar.parameters" .parameters }}
{{- end }}
{{- if include "ashlar.hasSnapshotClasses" . }}
{{- range .Values.snapshotClasses }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  {{- include "ashlar.class" (list . "snapshot.storage.kubernetes.io/is-default-class") | nindent 2 }}
driver: {{ $.Values.driverName }}
deletionPolicy: {{ .deletionPolicy | default "Delete" }}
{{- include "ashlar.parameters" .parameters }}
{{- end }}
{{- end }}
