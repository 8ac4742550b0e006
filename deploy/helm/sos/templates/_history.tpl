{{/* The revision from which all revisions have the hooks of rollback.yaml. */}}
{{- define "sos.guardedSince" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "sos.fullname" .) }}
{{- dig "annotations" "sos/guarded-since" $.Release.Revision .metadata }}
{{- else }}1{{ end }}
{{- end }}

{{/* The names of Helm's Secrets for the earlier revisions, each after a space. */}}
{{- define "sos.unguardedRevisions" -}}
{{- $since := include "sos.guardedSince" . | int }}
{{- if gt $since 1 }}
{{- range (lookup "v1" "Secret" .Release.Namespace "").items }}
{{- if eq .type "helm.sh/release.v1" }}
{{- $labels := .metadata.labels }}
{{- if and (eq $labels.name $.Release.Name) (lt (int $labels.version) $since) }} {{ .metadata.name }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The changes of this upgrade that a rollback to such a revision would undo with harm. */}}
{{- define "sos.lastingChanges" -}}
{{- $changes := list }}
{{- $name := include "sos.fullname" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-storage") }}
{{- if gt (int $.Values.storageNodes.replicas) (int .spec.replicas) }}
{{- $changes = append $changes "the new storage nodes" }}
{{- end }}
{{- end }}
{{- with lookup "v1" "Secret" .Release.Namespace (print $name "-provision") }}
{{- $old := get .data "values.json" | b64dec | fromJson }}
{{- /* "all" converts to 0, and a cluster has at most 64 nodes. */}}
{{- if and $.Values.blobReplicas (gt (int $.Values.blobReplicas | default 64) (int $old.blobReplicas | default 64)) }}
{{- $changes = append $changes "the higher blobReplicas" }}
{{- end }}
{{- range $user := $.Values.users }}
{{- range $old.users }}
{{- if and (eq .accessKey $user.accessKey) (not (deepEqual (omit . "policy") (omit $user "policy"))) }}
{{- $changes = append $changes (print "the new password of " .accessKey) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- join " and " $changes }}
{{- end }}
