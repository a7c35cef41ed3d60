{{- with .Values.backup }}
{{- if .location }}
{{- $labels := include "dualmode.labels" (list $ "backup") }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-backup
  labels: {{- $labels | nindent 4 }}
spec:
  schedule: {{ quote .schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A job that hangs would otherwise block all later backups.
      activeDeadlineSeconds: 3000
      template:
        metadata: {{- include "dualmode.podMetadata" (list $ "backup" .) | nindent 10 }}
        spec:
          {{- include "dualmode.pod" (list $ .) | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "dualmode.container" $ | nindent 14 }}
              args:
                - backup
                - take
                - {{ quote .location }}
                - {{ printf "--keep=%v" .keep | quote }}
                {{- with .encryptFor }}
                - {{ printf "--encrypt-for=%s" . | quote }}
                {{- end }}
              env:
                - {name: ETCDCTL_ENDPOINTS, value: {{ include "dualmode.endpoints" $ | quote }}}
                {{- include "dualmode.rootVariables" $ | nindent 16 }}
                - {name: TMPDIR, value: /var/tmp}
              {{- with .credentialsSecretName }}
              envFrom: [{secretRef: {name: {{ quote . }}}}]
              {{- end }}
              resources: {requests: {cpu: 100m, memory: 256Mi}}
              volumeMounts:
                - {name: tls, mountPath: /run/tls, readOnly: true}
                - {name: scratch, mountPath: /var/tmp}
          volumes:
            {{- include "dualmode.tlsVolume" (list $ "client-root") | nindent 12 }}
            - {name: scratch, emptyDir: {}}
{{- end }}
{{- end }}
