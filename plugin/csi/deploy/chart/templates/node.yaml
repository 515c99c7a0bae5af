{{- $kubelet := trimSuffix "/" .Values.kubeletDirectory }}
{{- $own := printf "%s/plugins/%s" $kubelet .Values.driverName -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "ashlar.name" . }}-node
  namespace: {{ .Release.Namespace }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: node
  # Volumes stay mounted while these pods are replaced.
  updateStrategy:
    rollingUpdate: { maxUnavailable: 10% }
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: {{ .Release.Name }}
        app.kubernetes.io/component: node
        ashlar.csi/pod: driver
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      imagePullSecrets: {{ include "ashlar.pullSecrets" . }}
      nodeSelector: {{ toJson .Values.node.nodeSelector }}
      affinity: {{ toJson .Values.node.affinity }}
      tolerations: {{ toJson .Values.node.tolerations }}
      # The driver reaches the metadata managers as the data client does, and reads the mount tables of all processes.
      hostNetwork: true
      hostPID: true
      containers:
        - {{- include "ashlar.driver" . | nindent 10 }}
          args: [node, {{ printf "--state-directory=%s/state" $own | quote }}]
          securityContext: { privileged: true }
          # Fails while the node has no data client. A restart would not help with that.
          readinessProbe:
            httpGet: { host: 127.0.0.1, path: /healthz, port: {{ .Values.node.healthPort }} }
            timeoutSeconds: 5
          volumeMounts:
            - { name: socket, mountPath: /csi }
            - { name: plugins, mountPath: {{ $kubelet }}/plugins, mountPropagation: Bidirectional }
            - { name: pods, mountPath: {{ $kubelet }}/pods, mountPropagation: Bidirectional }
            - { name: dev, mountPath: /dev }
            - { name: sdc, mountPath: /run/ashlar, mountPropagation: HostToContainer }
            - { name: secret, mountPath: /etc/ashlar, readOnly: true }
        - name: registrar
          image: {{ .Values.sidecars.registrar }}
          args: [--csi-address=/csi/csi.sock, {{ printf "--kubelet-registration-path=%s/socket/csi.sock" $own | quote }}]
          # Under SELinux only a privileged container may open the driver's socket.
          securityContext: { privileged: true }
          {{- include "ashlar.sidecar" $ | nindent 10 }}
            - { name: registration, mountPath: /registration }
        - name: livenessprobe
          image: {{ .Values.sidecars.livenessprobe }}
          args: [--csi-address=/csi/csi.sock, "--http-endpoint=127.0.0.1:{{ .Values.node.healthPort }}"]
          securityContext: { privileged: true }
          {{- include "ashlar.sidecar" $ | nindent 10 }}
      volumes:
        # Apart from the state directory: a sidecar that got that too would keep copies of the volumes' mounts.
        - { name: socket, hostPath: { path: {{ $own }}/socket, type: DirectoryOrCreate } }
        - { name: registration, hostPath: { path: {{ $kubelet }}/plugins_registry, type: Directory } }
        - { name: plugins, hostPath: { path: {{ $kubelet }}/plugins, type: Directory } }
        - { name: pods, hostPath: { path: {{ $kubelet }}/pods, type: Directory } }
        - { name: dev, hostPath: { path: /dev, type: Directory } }
        - { name: sdc, hostPath: { path: {{ .Values.node.sdcDirectory }}, type: DirectoryOrCreate } }
        - { name: secret, secret: { secretName: {{ .Values.secret }} } }
