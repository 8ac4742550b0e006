{{- /* A Secret whose values never change. Takes (list ROOT SUFFIX VALUES), and generates empty values. */}}
{{- define "sos.lastingSecret" }}
{{- $root := index . 0 }}
{{- $name := print (include "sos.fullname" $root) (index . 1) }}
{{- $stored := (lookup "v1" "Secret" $root.Release.Namespace $name).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "sos.metadata" (initial .) | nindent 2 }}
  annotations:
    # The volumes outlive the release, and need these keys.
    helm.sh/resource-policy: keep
data:
  {{- range $key, $given := index . 2 }}
  {{- $old := get $stored $key | b64dec }}
  {{- if and $given $old (ne $given $old) }}
  {{- fail (printf "%s differs from the Secret %s: run `sos key rotate-root`, and store the new pair there first" $key $name) }}
  {{- end }}
  {{ $key }}: {{ coalesce $old $given (randAlphaNum (ternary 20 40 (eq $key "rootUser"))) | b64enc | quote }}
  {{- end }}
{{- end }}

{{- if not .Values.existingSecret }}
{{- include "sos.lastingSecret" (list . "" (pick .Values "rootUser" "rootPassword")) }}
{{- end }}
{{- if not .Values.existingClusterSecret }}
{{- include "sos.lastingSecret" (list . "-cluster" (dict "clusterKey" "" "adminToken" "")) }}
{{- end }}
