apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "ashlar.name" . }}-controller
  namespace: {{ .Release.Namespace }}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector:
    matchLabels: &labels
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels: *labels
    spec:
      serviceAccountName: {{ include "ashlar.name" . }}-controller
      priorityClassName: system-cluster-critical
      imagePullSecrets: {{ include "ashlar.pullSecrets" . }}
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      affinity: {{ toJson .Values.controller.affinity }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      # A replica on another node detaches the volumes of a node that fails.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: *labels
      securityContext: { runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532 }
      containers:
        - {{- include "ashlar.driver" . | nindent 10 }}
            - name: ASHLAR_CSI_MDM
              valueFrom:
                secretKeyRef: { name: {{ .Values.secret }}, key: managers }
            - { name: ASHLAR_CSI_MDM_FILE, value: /etc/ashlar/managers }
          args: [controller]
          {{- include "ashlar.unprivileged" . | nindent 10 }}
          livenessProbe:
            httpGet: { path: /healthz, port: 9808 }
            timeoutSeconds: 5
            failureThreshold: 5
          volumeMounts:
            - { name: socket, mountPath: /csi }
            - { name: state, mountPath: /var/lib/ashlar/csi }
            - { name: secret, mountPath: /etc/ashlar, readOnly: true }
        {{- /* A fence may take 40 s, which is longer than the sidecars wait by default. */}}
        {{- $leading := list "--timeout=60s" "--leader-election" }}
        {{- $sidecars := dict "attacher" $leading "livenessprobe" list }}
        {{- $_ := set $sidecars "provisioner" (append $leading "--extra-create-metadata") }}
        {{- $_ := set $sidecars "resizer" (append $leading "--handle-volume-inuse-error=false") }}
        {{- if or (eq (toString .Values.snapshots) "true") (include "ashlar.hasSnapshotClasses" .) }}
        {{- $gate := printf "--feature-gates=CSIVolumeGroupSnapshot=%t" .Values.groupSnapshots }}
        {{- $_ := set $sidecars "snapshotter" (concat $leading (list "--extra-create-metadata" $gate)) }}
        {{- end }}
        {{- range $name, $arguments := $sidecars }}
        - name: {{ $name }}
          image: {{ index $.Values.sidecars $name }}
          args: {{ prepend $arguments "--csi-address=/csi/csi.sock" | toJson }}
          {{- include "ashlar.unprivileged" . | nindent 10 }}
          {{- include "ashlar.sidecar" $ | nindent 10 }}
        {{- end }}
      volumes:
        - { name: socket, emptyDir: {} }
        - { name: state, emptyDir: {} }
        - { name: secret, secret: { secretName: {{ .Values.secret }} } }
