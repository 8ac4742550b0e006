{{- if .Values.metrics.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- $labels := dict "labels" .Values.metrics.serviceMonitor.additionalLabels }}
  {{- mergeOverwrite (include "sos.metadata" (list . "") | fromYaml) $labels | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "sos.nodeLabels" . | nindent 6 }}
  endpoints:
    - port: admin
      path: /metrics
      scheme: {{ include "sos.scheme" . }}
      interval: {{ .Values.metrics.serviceMonitor.interval }}
      authorization:
        credentials: {name: {{ include "sos.clusterSecret" . | quote }}, key: adminToken}
      {{- if .Values.tls.enabled }}
      tlsConfig:
        serverName: {{ include "sos.voterHosts" . | splitList " " | first }}
        ca:
          secret: {name: {{ quote .Values.tls.certSecret }}, key: {{ quote .Values.tls.caCrt }}}
      {{- end }}
      # The alert rules and the dashboard expect these labels.
      relabelings:
        - {targetLabel: job, replacement: sos}
        - {targetLabel: cluster, replacement: {{ .Release.Namespace }}/{{ include "sos.fullname" . }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
