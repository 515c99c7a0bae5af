apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driverName }}
spec:
  # Detaching is the fence.
  attachRequired: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
