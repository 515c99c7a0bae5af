apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driverName }}
spec:
  # Detaching is the fence.
  attachRequired: true
  fsGroupPolicy: File
  # For the names of the pods in `scli volume list` and in alerts.
  podInfoOnMount: true
  volumeLifecycleModes: [Persistent]
