{{- if or .Values.buckets .Values.policies .Values.users .Values.blobReplicas .Values.disableUnlistedUsers }}
{{- $name := print (include "sos.fullname" .) "-provision" }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "sos.metadata" (list . "-provision") | nindent 2 }}
data:
  values.json: {{ pick .Values "buckets" "policies" "users" "disableUnlistedUsers" "blobReplicas" "region" "minioMode" | toJson | b64enc }}
---
# This is no hook. Under --wait, a hook would wait for an application that waits for its bucket.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "sos.metadata" (list . (print "-provision-" (include "sos.revision" .))) | nindent 2 }}
spec:
  template:
    {{- include "sos.jobPod" . | nindent 4 }}
        - {name: job, secret: {secretName: {{ $name }}}}
      automountServiceAccountToken: false
      containers:
        - name: provision
          {{- include "sos.container" . | nindent 10 }}
            - {name: job, mountPath: /etc/sos/job, readOnly: true}
          args:
            - helm
            - provision
            - --values=/etc/sos/job/values.json
            - --revision={{ .Release.Revision }}
            - --user-tag=helm/{{ .Release.Namespace }}/{{ include "sos.fullname" . }}
            - --s3-url={{ include "sos.endpoint" . }}
            {{- include "sos.adminArguments" . | indent 12 }}
          env:
            {{- include "sos.rootVariables" . | nindent 12 }}
            - name: LATEST_REVISION
              valueFrom:
                configMapKeyRef: {name: {{ include "sos.fullname" . }}-latest, key: revision, optional: true}
            {{- range $index, $user := .Values.users }}
            {{- if .existingSecret }}
            {{- include "sos.secretVariable" (list (print "USER_SECRET_" $index) .existingSecret .existingSecretKey) | nindent 12 }}
            {{- end }}
            {{- end }}
          resources: {{ toJson .Values.jobs.resources }}
{{- end }}
