{{- define "system.image" -}}
{{ printf "%s:%s" .Values.global.image.repository (.Values.global.image.tag | default .Chart.AppVersion) }}
{{- end }}

{{/* The pod of the operator, or of the uninstall hook. Takes the chart's context and the command. */}}
{{- define "system.operator" -}}
{{- $ := index . 0 -}}
serviceAccountName: ashlar-operator
priorityClassName: system-cluster-critical
enableServiceLinks: false
imagePullSecrets: {{ toJson $.Values.global.imagePullSecrets }}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") $.Values.operator.nodeSelector | toJson }}
affinity: {{ toJson $.Values.operator.affinity }}
{{- /* The drain of the only node evicts the operator, and cannot end without it. */}}
{{- $cordon := list (dict "key" "node.kubernetes.io/unschedulable" "operator" "Exists" "effect" "NoSchedule") }}
tolerations: {{ ternary $cordon list $.Values.drain.allowPause | concat $.Values.operator.tolerations | default list | toJson }}
securityContext: { runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
containers:
  - name: main
    image: {{ include "system.image" $ | quote }}
    imagePullPolicy: IfNotPresent
    args: [{{ index . 1 }}]
    env:
      - { name: ASHLAR_STARTED_BY, value: kubernetes }
      - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
    resources: {{ toJson $.Values.resources.operator }}
    securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
    terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "system.stateDirectory" -}}
{{ .Values.stateDirectory | default "/var/lib/ashlar" }}
{{- end }}

{{/* Pods mount the parent of a store's folder. Kubelet would create a missing folder, and so hide a missing mount. */}}
{{- define "system.storeParent" -}}
{{- $parent := trimPrefix "file://" .url | clean | dir }}
{{- if eq $parent "/" }}
{{- fail (printf "the store %s must be a folder below the mount point of its file server" .url) }}
{{- end }}
{{- $parent }}
{{- end }}

{{/* The table backup_stores of a data client, as JSON. */}}
{{- define "system.stores" -}}
{{- $all := dict }}
{{- range $name, $store := .Values.backupStores }}
{{- $own := dict "url" (replace "file://" (print "file:///stores/" $name) $store.url) }}
{{- if hasPrefix "s3:" $store.url }}
{{- $_ := set $own "environment_file" (printf "/run/secrets/stores/%s/environment" $name) }}
{{- end }}
{{- if $store.encrypted }}
{{- $_ := set $own "key_file" (printf "/run/secrets/stores/%s/key" $name) }}
{{- end }}
{{- if and (gt (len $own) 1) (not $store.secret) }}
{{- fail (printf "backupStores.%s needs a secret, because it is a bucket or is encrypted" $name) }}
{{- end }}
{{- $_ := set $all $name $own }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* The pod of a daemon. Takes the chart's context, the role, and the port of its metrics. */}}
{{- define "system.daemon" -}}
{{- $ := index . 0 }}
{{- $role := index . 1 }}
{{- $kind := trimPrefix "second-" $role }}
{{- /* `scli backup` runs in the pods of managers, and reads the stores too. */}}
{{- $stores := ternary dict $.Values.backupStores (eq $kind "server") }}
{{- $keys := and (eq $role "client") $.Values.encryption.secret -}}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - { key: ashlar.csi/{{ $role }}, operator: In, values: ["yes", remove] }
# Storage traffic needs neither the pod network nor the cluster's DNS.
hostNetwork: true
{{- if and $stores (not $.Values.external) }}
# A bucket may be a Service.
dnsPolicy: ClusterFirstWithHostNet
{{- end }}
hostPID: {{ eq $role "client" }}
priorityClassName: system-node-critical
tolerations:
  - operator: Exists
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson $.Values.global.imagePullSecrets }}
containers:
  - name: main
    image: {{ include "system.image" $ | quote }}
    imagePullPolicy: IfNotPresent
    args: [start, {{ $role }}]
    env:
      - { name: ASHLAR_STARTED_BY, value: kubernetes }
      - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
      - { name: NODE_IP, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }
      - { name: MANAGERS, valueFrom: { secretKeyRef: { name: ashlar-csi, key: managers, optional: true } } }
      - { name: PUBLIC_METRICS, value: {{ quote $.Values.monitoring.enabled }} }
      {{- if eq $role "manager" }}
      - { name: CONSOLE_PORT, value: {{ quote $.Values.consolePort }} }
      {{- end }}
      {{- if and (eq $role "client") $stores }}
      - { name: BACKUP_STORES, value: {{ include "system.stores" $ | replace "$" "$$" | quote }} }
      {{- end }}
      {{- if and (ne $role "client") $.Values.deadAfterMs }}
      - { name: DEAD_AFTER_MS, value: {{ int $.Values.deadAfterMs | quote }} }
      {{- end }}
      {{- if and (eq $kind "server") $.Values.memoryBudgetMiB }}
      - { name: MEMORY_BUDGET_MIB, value: {{ int $.Values.memoryBudgetMiB | quote }} }
      {{- end }}
    {{- if $.Values.monitoring.enabled }}
    ports:
      - { name: metrics, containerPort: {{ index . 2 }} }
    {{- end }}
    resources: {{ index $.Values.resources $kind | toJson }}
    {{- if eq $role "manager" }}
    securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL], add: [NET_BIND_SERVICE] } }
    {{- else }}
    securityContext: { privileged: true }
    {{- end }}
    terminationMessagePath: /tmp/report
    terminationMessagePolicy: FallbackToLogsOnError
    # No liveness probe: a restart would not bring the managers back.
    readinessProbe:
      httpGet: { {{ if not $.Values.monitoring.enabled }}host: 127.0.0.1, {{ end }}path: /ready, port: {{ index . 2 }} }
      periodSeconds: 2
      timeoutSeconds: 5
    volumeMounts:
      - { name: state, mountPath: /var/lib/ashlar }
      - { name: join, mountPath: /run/secrets/join, readOnly: true }
      {{- if eq $role "manager" }}
      - { name: admin, mountPath: /run/secrets/admin, readOnly: true }
      - { name: hold, mountPath: /run/ashlar-manager }
      - { name: run, mountPath: /run/ashlar, mountPropagation: HostToContainer }
      {{- else }}
      - { name: dev, mountPath: /dev }
      {{- end }}
      {{- if eq $kind "server" }}
      - { name: udev, mountPath: /run/udev, readOnly: true }
      {{- end }}
      {{- if eq $role "client" }}
      - { name: run, mountPath: /run/ashlar, mountPropagation: Bidirectional }
      - { name: modules, mountPath: /lib/modules, readOnly: true }
      - { name: cgroup, mountPath: /sys/fs/cgroup }
      {{- end }}
      {{- if $keys }}
      - { name: keys, mountPath: /run/secrets/keys, readOnly: true }
      {{- end }}
      {{- range $name, $store := $stores }}
      {{- if $store.secret }}
      - { name: secret-{{ $name }}, mountPath: /run/secrets/stores/{{ $name }}, readOnly: true }
      {{- end }}
      {{- if hasPrefix "file:" $store.url }}
      - { name: store-{{ $name }}, mountPath: {{ include "system.storeParent" $store | print "/stores/" $name | quote }}, mountPropagation: HostToContainer }
      {{- end }}
      {{- end }}
volumes:
  {{- range $name, $store := $stores }}
  {{- if $store.secret }}
  {{- /* A missing Secret must stop backups, not volumes. */}}
  - { name: secret-{{ $name }}, secret: { secretName: {{ quote $store.secret }}, optional: true, defaultMode: 0400 } }
  {{- end }}
  {{- if hasPrefix "file:" $store.url }}
  - { name: store-{{ $name }}, hostPath: { path: {{ include "system.storeParent" $store | quote }}, type: DirectoryOrCreate } }
  {{- end }}
  {{- end }}
  - { name: state, hostPath: { path: {{ include "system.stateDirectory" $ | quote }}, type: DirectoryOrCreate } }
  {{- if eq $role "manager" }}
  - { name: join, secret: { secretName: ashlar-manager-join } }
  - { name: hold, hostPath: { path: /run/ashlar-manager, type: DirectoryOrCreate } }
  - { name: admin, secret: { secretName: ashlar-admin, optional: true, items: [{ key: password, path: password }] } }
  {{- else }}
  - { name: join, secret: { secretName: ashlar-join, optional: true } }
  - { name: dev, hostPath: { path: /dev, type: Directory } }
  {{- end }}
  {{- if eq $kind "server" }}
  - { name: udev, hostPath: { path: /run/udev } }
  {{- end }}
  {{- if ne $kind "server" }}
  - { name: run, hostPath: { path: {{ $.Values.csi.node.sdcDirectory }}, type: DirectoryOrCreate } }
  {{- end }}
  {{- if eq $role "client" }}
  - { name: modules, hostPath: { path: /lib/modules } }
  - { name: cgroup, hostPath: { path: /sys/fs/cgroup, type: Directory } }
  {{- end }}
  {{- if $keys }}
  - { name: keys, secret: { secretName: {{ quote $keys }}, defaultMode: 0400 } }
  {{- end }}
{{- end }}
