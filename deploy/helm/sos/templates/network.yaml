apiVersion: v1
kind: Service
metadata:
  {{- include "sos.metadata" (list . "-nodes") | nindent 2 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  # No pod is ready until the cluster has formed, and forming needs the DNS names of all pods.
  publishNotReadyAddresses: true
  selector:
    {{- include "sos.nodeLabels" . | nindent 4 }}
  ports:
    - {name: s3, port: 9000, targetPort: s3}
    - {name: node, port: 7000, targetPort: node}
    - {name: blob, port: 7001, targetPort: blob}
    - {name: admin, port: 9400, targetPort: admin}
{{- $s3 := dict "suffix" "" "port" "s3" "service" .Values.service "ingress" .Values.ingress }}
{{- $console := dict "suffix" "-console" "port" "admin" "service" .Values.consoleService "ingress" .Values.consoleIngress }}
{{- $entries := list $s3 $console }}
{{- if (.Values.website).enabled }}
{{- /* With --reuse-values, a release of an older chart lacks the defaults of values.yaml. */}}
{{- $defaults := dict "service" (dict "type" "ClusterIP" "port" 8080) "ingress" dict }}
{{- $entries = append $entries (merge (dict "suffix" "-website" "port" "website") (deepCopy .Values.website) $defaults) }}
{{- end }}
{{- range $entry := $entries }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "sos.metadata" (list $ .suffix) | nindent 2 }}
  annotations: {{ toJson .service.annotations }}
spec:
  type: {{ .service.type }}
  selector:
    {{- include "sos.nodeLabels" $ | nindent 4 }}
    {{- if eq .port "admin" }}
    # A console session lives on one node.
    statefulset.kubernetes.io/pod-name: {{ include "sos.fullname" $ }}-0
    {{- end }}
  ports:
    - name: {{ .port }}
      port: {{ .service.port }}
      targetPort: {{ .port }}
      appProtocol: {{ include "sos.scheme" $ }}
      {{- with .service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- if .ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "sos.metadata" (list $ .suffix) | nindent 2 }}
  annotations: {{ toJson .ingress.annotations }}
spec:
  {{- with .ingress.ingressClassName }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls: {{ toJson .ingress.tls }}
  rules:
    {{- range .ingress.hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ print (include "sos.fullname" $) $entry.suffix | quote }}
                port: {name: {{ $entry.port }}}
    {{- else }}
    {{- fail "an enabled ingress needs hosts" }}
    {{- end }}
{{- end }}
{{- end }}
