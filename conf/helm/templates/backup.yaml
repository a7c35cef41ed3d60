{{- with .Values.backup }}
{{- if and .continuous (not .location) }}
{{- fail "backup.continuous needs backup.location" }}
{{- end }}
{{- if .location }}
{{- $labels := include "dualmode.labels" (list $ "backup") }}
{{- if .continuous }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "dualmode.fullname" $ }}-backup
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata: {{- include "dualmode.podMetadata" (list $ "backup" .) | nindent 6 }}
    spec:
      {{- include "dualmode.pod" (list $ "backup" .) | nindent 6 }}
      {{- include "dualmode.backupContainers" $ | nindent 6 }}
{{- else }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "dualmode.fullname" $ }}-backup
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
          {{- include "dualmode.pod" (list $ "backup" .) | nindent 10 }}
          restartPolicy: Never
          {{- include "dualmode.backupContainers" $ | nindent 10 }}
{{- end }}
{{- end }}
{{- end }}
