{{- $labels := include "dualmode.labels" (list . "member") }}
{{- $host := printf "$(POD_NAME).%s" (include "dualmode.peers" .) }}
{{- $restore := .Values.restore }}
{{- if and $restore.enabled (not $restore.location) .Values.backup.encryptFor (not $restore.identitySecretName) }}
{{- fail "the backups are encrypted, so restore.enabled needs restore.identitySecretName" }}
{{- end }}
{{- if and $restore.location (not $restore.enabled) }}
{{- fail "restore.location needs restore.enabled" }}
{{- end }}
{{- if and (hasKey .Values "enabled") (not .Values.enabled) }}
{{- fail "enabled=false has no effect unless the parent chart names it as the condition of this dependency" }}
{{- end }}
{{- if .Release.IsUpgrade }}
{{- include "dualmode.checkUpgrade" . }}
{{- end }}
{{- range .Values.extraEnv }}
{{- if has .name (list "ETCD_FORCE_NEW_CLUSTER" "DUALMODE_FORCE_NEW_CLUSTER") }}
{{- fail (printf "extraEnv cannot set %s: annotate only the one pod to force" .name) }}
{{- else if has .name (list "ETCD_ROOT_PASSWORD" "ETCD_ROOT_PASSWORD_FILE") }}
{{- fail (printf "%s is not supported, because root logs in by certificate: remove it from extraEnv, and see docs/kubernetes.md#installing" .name) }}
{{- end }}
{{- end }}
{{- $credentials := $restore.credentialsSecretName | default .Values.backup.credentialsSecretName }}
{{- $readsBackups := or $restore.enabled .Values.awaitRestore }}
{{- $hasIdentity := and $readsBackups $restore.identitySecretName }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "dualmode.fullname" . }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "dualmode.fullname" . }}-peers
  # No member is ready without a quorum, so they must start together.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata: {{- include "dualmode.podMetadata" (list . "member" dict) | nindent 6 }}
    spec:
      {{- include "dualmode.pod" (list . "member" dict) | nindent 6 }}
      containers:
        - name: member
          {{- include "dualmode.container" (list . dict) | nindent 10 }}
          command: [dualmode]
          args:
            - member
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/dualmode/data
            - --cluster-hosts={{ include "dualmode.peers" . }}
            - --cluster-size={{ .Values.replicas }}
            - --initial-cluster-token={{ include "dualmode.fullname" . }}.{{ .Release.Namespace }}
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://{{ $host }}:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://{{ $host }}:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file=/run/tls/server.pem
            - --key-file=/run/tls/server-key.pem
            - --trusted-ca-file=/run/tls/ca.pem
            - --client-cert-auth
            - --peer-cert-file=/run/tls/peer.pem
            - --peer-key-file=/run/tls/peer-key.pem
            - --peer-trusted-ca-file=/run/tls/ca.pem
            - --peer-client-cert-auth
            - {{ printf "--peer-cert-allowed-cn=%s" .Values.tls.peerCommonName | quote }}
            - --drain-delay=5s
            {{- with .Values.witnessTimeout }}
            - {{ printf "--cluster-witness-timeout=%s" . | quote }}
            {{- end }}
            {{- if .Values.forbidEmptyCluster }}
            - --cluster-forbid-empty
            {{- end }}
            {{- if .Values.awaitRestore }}
            - --await-restore
            {{- end }}
            {{- if $restore.enabled }}
            {{- $location := $restore.location | default .Values.backup.location }}
            - {{ required "restore.enabled needs backup.location or restore.location" $location | printf "--restore-from=%s" | quote }}
            {{- end }}
            {{- if and $restore.enabled $hasIdentity }}
            - --restore-identity=/run/restore/identity.txt
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- include "dualmode.probes" (dict "live" "/livez" "ready" "/readyz") | nindent 10 }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # An annotation applies to one pod and disappears with it, which a flag in this template would not.
            - name: ETCD_FORCE_NEW_CLUSTER
              valueFrom: {fieldRef: {fieldPath: "metadata.annotations['dualmode/force-new-cluster']"}}
            - {name: ETCDCTL_ENDPOINTS, value: "https://{{ $host }}:2379"}
            {{- include "dualmode.rootVariables" . | nindent 12 }}
            - {name: TMPDIR, value: /var/tmp}
            {{- include "dualmode.items" (list . dict "extraEnv") | nindent 12 }}
          {{- if and $readsBackups $credentials }}
          envFrom: [{secretRef: {name: {{ quote $credentials }}}}]
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dualmode}
            - {name: tls, mountPath: /run/tls, readOnly: true}
            - {name: scratch, mountPath: /var/tmp}
            {{- if $hasIdentity }}
            - {name: identity, mountPath: /run/restore, readOnly: true}
            {{- end }}
            {{- include "dualmode.items" (list . dict "volumeMounts") | nindent 12 }}
      volumes:
        {{- include "dualmode.tlsVolume" (list . dict "server" "peer" "client-root") | nindent 8 }}
        - {name: scratch, emptyDir: {}}
        {{- if $hasIdentity }}
        - name: identity
          projected:
            defaultMode: {{ include "dualmode.secretMode" (list . dict) }}
            sources: [{secret: {name: {{ quote $restore.identitySecretName }}, items: [{key: identity.txt, path: identity.txt}]}}]
        {{- end }}
        {{- include "dualmode.items" (list . dict "volumes") | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "dualmode.fullname" . }}-peers
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  # Members must find each other in order to become ready.
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "dualmode.fullname" . }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "dualmode.fullname" . }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
