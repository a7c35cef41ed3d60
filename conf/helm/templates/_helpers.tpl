{{/* The name of the StatefulSet and its Service, and the prefix of all other names. */}}
{{- define "dualmode.fullname" -}}
{{- $name := .Release.Name -}}
{{- if .Values.fullnameOverride -}}
{{- $name = .Values.fullnameOverride -}}
{{- else if .Values.nameOverride -}}
{{- $name = printf "%s-%s" $name .Values.nameOverride -}}
{{- end -}}
{{- if and (ne $name .Release.Name) (gt (len $name) 45) -}}
{{- fail (printf "the name %s is longer than 45 characters: set a shorter fullnameOverride" $name) -}}
{{- end -}}
{{ $name }}
{{- end }}

{{/* The application's name in labels. It differs between the clusters of one release, whose Services must stay apart. */}}
{{- define "dualmode.name" -}}
{{- $name := include "dualmode.fullname" . -}}
{{- $isPlain := and (eq .Chart.Name "dualmode") (not .Values.nameOverride) -}}
dualmode{{ if not (or $isPlain (eq $name .Release.Name)) }}-{{ $name }}{{ end }}
{{- end }}

{{/* Fails if an upgrade would take the running members from their data, their Services or their quorum. */}}
{{- define "dualmode.checkUpgrade" -}}
{{- $name := include "dualmode.fullname" . -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if $running -}}
{{- if ne (dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" "" $running) (include "dualmode.name" .) -}}
{{- fail (printf "the selector of the StatefulSet %s cannot change: keep its nameOverride and alias" $name) -}}
{{- end -}}
{{- $replicas := int $running.spec.replicas -}}
{{- /* The way to one member is from two, by forcing. */ -}}
{{- if and (gt $replicas 2) (le (mul 2 (int .Values.replicas)) $replicas) -}}
{{- fail (printf "going from %d to %d replicas would lose the quorum: set replicas=%d first; see docs/kubernetes.md#resizing"
  $replicas (int .Values.replicas) (add1 (div $replicas 2))) -}}
{{- end -}}
{{- else if ne (.Values.addedCluster | default "") $name -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
{{- $labels := .metadata.labels | default dict -}}
{{- if and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (eq (get $labels "app.kubernetes.io/component") "member")
  (hasPrefix "dualmode" (get $labels "app.kubernetes.io/name")) -}}
{{- fail (printf "renaming %s to %s would start its members on new, empty volumes: keep nameOverride and fullnameOverride as they were. If %s is an additional cluster, set its addedCluster=%s"
  .metadata.name $name $name $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* The DNS suffix of the release's Services. */}}
{{- define "dualmode.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The name that resolves to all members, whether or not they are ready. */}}
{{- define "dualmode.peers" -}}
{{ include "dualmode.fullname" . }}-peers.{{ include "dualmode.domain" . }}
{{- end }}

{{/* The labels of one component. Takes (list . COMPONENT). */}}
{{- define "dualmode.labels" -}}
app.kubernetes.io/name: {{ include "dualmode.name" (first .) | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The probes of a member or a proxy, on the plaintext metrics port. */}}
{{- define "dualmode.probes" -}}
startupProbe:
  httpGet: {path: {{ .live }}, port: metrics}
  periodSeconds: 2
  failureThreshold: 150
livenessProbe:
  httpGet: {path: {{ .live }}, port: metrics}
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 6
readinessProbe:
  httpGet: {path: {{ .ready }}, port: metrics}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 2
{{- end }}

{{/* The variables with which ctl and backup connect as root. */}}
{{- define "dualmode.rootVariables" -}}
- {name: ETCDCTL_CACERT, value: /run/tls/ca.pem}
- {name: ETCDCTL_CERT, value: /run/tls/client-root.pem}
- {name: ETCDCTL_KEY, value: /run/tls/client-root-key.pem}
{{- end }}

{{/* The client URLs of all members, separated by commas. */}}
{{- define "dualmode.endpoints" -}}
{{- range $ordinal := until (int .Values.replicas) -}}
{{ if $ordinal }},{{ end }}https://{{ include "dualmode.fullname" $ }}-{{ $ordinal }}.{{ include "dualmode.peers" $ }}:2379
{{- end -}}
{{- end }}

{{/* A volume with the CA and only the named key pairs. Takes (list . OWN-VALUES NAME...). */}}
{{- define "dualmode.tlsVolume" -}}
{{- $root := first . -}}
{{- $tls := $root.Values.tls -}}
{{- if eq (empty $tls.secretName) (not $tls.certManager.enabled) -}}
{{- fail "set exactly one of tls.secretName and tls.certManager.enabled" -}}
{{- end -}}
- name: tls
  projected:
    defaultMode: {{ include "dualmode.secretMode" (list $root (index . 1)) }}
    sources:
      {{- range $position, $name := slice . 2 }}
      - secret:
          name: {{ $tls.secretName | default (printf "%s-%s" (include "dualmode.fullname" $root) $name) | quote }}
          items:
            - {key: {{ if $tls.secretName }}{{ $name }}.pem{{ else }}tls.crt{{ end }}, path: {{ $name }}.pem}
            - {key: {{ if $tls.secretName }}{{ $name }}-key.pem{{ else }}tls.key{{ end }}, path: {{ $name }}-key.pem}
            {{- if not $position }}
            - {key: {{ if $tls.secretName }}ca.pem{{ else }}ca.crt{{ end }}, path: ca.pem}
            {{- end }}
      {{- end }}
{{- end }}

{{/* The containers and volumes of the backup job. */}}
{{- define "dualmode.backupContainers" -}}
{{- with .Values.backup -}}
containers:
  - name: backup
    {{- include "dualmode.container" (list $ .) | nindent 4 }}
    command: [dualmode]
    args:
      - backup
      - take
      - {{ quote .location }}
      - {{ printf "--keep=%v" .keep | quote }}
      {{- if .continuous }}
      - --continuous
      - --listen-metrics-urls=http://0.0.0.0:2381
      {{- end }}
      {{- with .encryptFor }}
      - {{ printf "--encrypt-for=%s" . | quote }}
      {{- end }}
    env:
      - {name: ETCDCTL_ENDPOINTS, value: {{ include "dualmode.endpoints" $ | quote }}}
      {{- include "dualmode.rootVariables" $ | nindent 6 }}
      - {name: TMPDIR, value: /var/tmp}
      {{- include "dualmode.items" (list $ . "extraEnv") | nindent 6 }}
    {{- with .credentialsSecretName }}
    envFrom: [{secretRef: {name: {{ quote . }}}}]
    {{- end }}
    {{- if .continuous }}
    ports: [{name: metrics, containerPort: 2381}]
    # There is no liveness probe, because a restart would drop the changes that the job has not stored yet.
    readinessProbe:
      httpGet: {path: /readyz, port: metrics}
      periodSeconds: 10
      timeoutSeconds: 5
    {{- end }}
    resources: {{ .resources | default (dict "requests" (dict "cpu" "100m" "memory" "256Mi")) | toJson }}
    volumeMounts:
      - {name: tls, mountPath: /run/tls, readOnly: true}
      - {name: scratch, mountPath: /var/tmp}
      {{- include "dualmode.items" (list $ . "volumeMounts") | nindent 6 }}
volumes:
  {{- include "dualmode.tlsVolume" (list $ . "client-root") | nindent 2 }}
  - {name: scratch, emptyDir: {}}
  {{- include "dualmode.items" (list $ . "volumes") | nindent 2 }}
{{- end }}
{{- end }}
