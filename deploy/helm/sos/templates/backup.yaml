{{- /* Ends with the list of arguments, which the caller continues. Takes (list ROOT COMMAND). */}}
{{- define "sos.backupContainer" -}}
{{- $root := first . }}
{{- $backup := $root.Values.backup -}}
- name: {{ last . }}
  {{- include "sos.container" $root | nindent 2 }}
    {{- if $backup.existingClaim }}
    - {name: backup, mountPath: /var/backups}
    {{- end }}
  envFrom:
    - secretRef: {name: {{ required "backup needs existingSecret, with SOS_BACKUP_PASSPHRASE" $backup.existingSecret | quote }}}
  env:
    {{- include "sos.rootVariables" $root | nindent 4 }}
  resources: {{ toJson $root.Values.jobs.resources }}
  args:
    - backup
    - {{ last . }}
    {{- if $backup.existingClaim }}
    - /var/backups/sos
    {{- else }}
    - {{ include "sos.text" $backup.destination }}
    - --endpoint
    - {{ include "sos.text" (required "backup.destination needs backup.endpoint" $backup.endpoint) }}
    {{- end }}
{{- end }}

{{- if .Values.backup.enabled }}
{{- if eq (empty .Values.backup.destination) (empty .Values.backup.existingClaim) }}
{{- fail "backup needs either destination or existingClaim" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "sos.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # An interrupted backup resumes.
      backoffLimit: 3
      template:
        {{- include "sos.jobPod" . | nindent 8 }}
            {{- with .Values.backup.existingClaim }}
            - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
            {{- end }}
          automountServiceAccountToken: false
          # Old backups are pruned only if the new one succeeds.
          initContainers:
            {{- include "sos.backupContainer" (list . "create") | nindent 12 }}
                {{- include "sos.adminArguments" . | indent 16 }}
          containers:
            {{- include "sos.backupContainer" (list . "prune") | nindent 12 }}
                - --keep-last={{ .Values.backup.keepLast }}
                - --keep-daily={{ .Values.backup.keepDaily }}
{{- end }}
