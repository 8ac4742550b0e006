{{/* A value as an argument or a variable. Kubernetes would expand $(NAME) and shorten $$. */}}
{{- define "sos.text" -}}
{{ ternary . (toJson .) (kindIs "string" .) | replace "$" "$$" | toJson }}
{{- end }}

{{/* Takes (list VARIABLE SECRET KEY). */}}
{{- define "sos.secretVariable" -}}
- name: {{ index . 0 }}
  valueFrom:
    secretKeyRef: {name: {{ index . 1 | quote }}, key: {{ index . 2 | quote }}}
{{- end }}

{{- define "sos.rootVariables" -}}
{{ include "sos.secretVariable" (list "SOS_ROOT_ACCESS_KEY" (include "sos.rootSecret" .) "rootUser") }}
{{ include "sos.secretVariable" (list "SOS_ROOT_SECRET_KEY" (include "sos.rootSecret" .) "rootPassword") }}
{{- if .Values.tls.enabled }}
- {name: SOS_ADMIN_CA, value: /etc/sos/tls/ca.crt}
{{- end }}
{{- end }}

{{- define "sos.adminArguments" -}}
{{- range include "sos.voterHosts" . | splitList " " }}
- --admin={{ include "sos.scheme" $ }}://{{ . }}:9400
{{- end }}
{{- end }}

{{- define "sos.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
securityContext: {{ toJson .Values.securityContext }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* Ends with the list of mounts, which the caller may continue. */}}
{{- define "sos.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  {{- if .Values.tls.enabled }}
  - {name: tls, mountPath: /etc/sos/tls, readOnly: true}
  {{- end }}
{{- end }}

{{/* The pod template of a job. Ends with the list of volumes, which the caller may continue. */}}
{{- define "sos.jobPod" -}}
metadata:
  labels:
    {{- include "sos.releaseLabels" . | nindent 4 }}
    app.kubernetes.io/component: job
  annotations: {{ toJson .Values.jobs.podAnnotations }}
spec:
  {{- include "sos.pod" . | nindent 2 }}
  restartPolicy: Never
  nodeSelector: {{ toJson .Values.nodeSelector }}
  tolerations: {{ toJson .Values.tolerations }}
  volumes:
    - {name: tmp, emptyDir: {}}
    {{- if .Values.tls.enabled }}
    - name: tls
      secret:
        secretName: {{ quote .Values.tls.certSecret }}
        items:
          - {key: {{ quote .Values.tls.caCrt }}, path: ca.crt}
    {{- end }}
{{- end }}
