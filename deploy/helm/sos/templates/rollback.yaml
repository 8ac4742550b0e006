{{- /* A rollback applies a stored revision, so checks.yaml does not run. Only stored hooks do. */}}
{{- $count := int .Values.storageNodes.replicas }}

{{- /*
Each storage node has an immutable ConfigMap. A rollback to this revision first creates the one of
the next node. If that node exists, Kubernetes refuses, and Helm stops before any other change.

All of them are hooks: after a failed upgrade, --cleanup-on-fail deletes new ordinary resources,
although the StatefulSet has grown. Like the volumes, they outlive an uninstallation.
*/}}
{{- range $index := until (add1 $count | int) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "sos.metadata" (list $ (printf "-node-%d-holds-data" $index)) | nindent 2 }}
  annotations:
    {{- if eq $index $count }}
    helm.sh/hook: pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: hook-succeeded
    {{- else }}
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    {{- end }}
{{- /* `kubectl apply` also stores the next node's ConfigMap, and must be able to change it. */}}
immutable: {{ lt $index $count }}
data:
  storage-{{ $index }}: {{ ternary "absent" "member" (eq $index $count) }}
{{- end }}

{{- $existing := list }}
{{- range (lookup "v1" "ConfigMap" .Release.Namespace "").items }}
{{- $existing = append $existing .metadata.name }}
{{- end }}
{{- range untilStep $count 64 1 }}
{{- $suffix := printf "-node-%d-holds-data" . }}
{{- if has (print (include "sos.fullname" $) $suffix) $existing }}
---
# This replaces the ConfigMap of a removed node, and is then deleted.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "sos.metadata" (list $ $suffix) | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- end }}
---
# A rollback does not restore a hook, so a provisioning job learns here that it is outdated.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "sos.metadata" (list . "-latest") | nindent 2 }}
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
data:
  revision: {{ quote .Release.Revision }}

{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (print (include "sos.fullname" .) "-storage") }}
{{- if and $live (eq $count 0) }}
---
# Helm does not know the storage nodes of a failed upgrade. After a confirmed shrink to zero, this
# empty StatefulSet replaces them, and is then deleted.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "sos.metadata" (list . "-storage") | nindent 2 }}
  annotations:
    helm.sh/hook: post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  replicas: 0
  serviceName: {{ include "sos.fullname" . }}-nodes
  selector: {matchLabels: {sos/role: none}}
  template:
    metadata: {labels: {sos/role: none}}
    spec:
      {{- include "sos.pod" . | nindent 6 }}
      volumes: [{name: tmp, emptyDir: {}}, {name: tls, emptyDir: {}}]
      containers:
        - name: sos
          {{- include "sos.container" . | nindent 10 }}
{{- end }}
