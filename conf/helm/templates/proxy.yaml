{{- if .Values.proxy.enabled }}
{{- $labels := include "dualmode.labels" (list . "proxy") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "dualmode.fullname" . }}-proxy
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata: {{- include "dualmode.podMetadata" (list . "proxy" .Values.proxy) | nindent 6 }}
    spec:
      {{- include "dualmode.pod" (list . "proxy" .Values.proxy) | nindent 6 }}
      containers:
        - name: proxy
          {{- include "dualmode.container" (list . .Values.proxy) | nindent 10 }}
          command: [dualmode]
          args:
            # Unlike `dualmode proxy`, this form needs no data directory and follows a restored cluster.
            - grpc-proxy
            - start
            - --endpoints={{ include "dualmode.endpoints" . }}
            - --cacert=/run/tls/ca.pem
            - --cert=/run/tls/proxy.pem
            - --key=/run/tls/proxy-key.pem
            - --listen-addr=0.0.0.0:2379
            - --metrics-addr=http://0.0.0.0:2381
            - --cert-file=/run/tls/server.pem
            - --key-file=/run/tls/server-key.pem
            - --trusted-ca-file=/run/tls/ca.pem
            - --drain-delay=5s
            {{- range .Values.proxy.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with include "dualmode.items" (list . .Values.proxy "extraEnv") }}
          env: {{- nindent 12 . }}
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: metrics, containerPort: 2381}
          # The proxy forwards /livez and /readyz to a member, so they can fail while it works.
          {{- include "dualmode.probes" (dict "live" "/proxy/metrics" "ready" "/proxy/health") | nindent 10 }}
          resources: {{ toJson .Values.proxy.resources }}
          volumeMounts:
            - {name: tls, mountPath: /run/tls, readOnly: true}
            # Large watch responses wait here for slow clients.
            - {name: watch-responses, mountPath: /var/tmp}
            {{- include "dualmode.items" (list . .Values.proxy "volumeMounts") | nindent 12 }}
      volumes:
        {{- include "dualmode.tlsVolume" (list . .Values.proxy "server" "proxy") | nindent 8 }}
        - {name: watch-responses, emptyDir: {}}
        {{- include "dualmode.items" (list . .Values.proxy "volumes") | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "dualmode.fullname" . }}-proxy
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: client, port: 2379}
{{- end }}
