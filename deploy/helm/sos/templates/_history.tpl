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

{{/* The number of storage nodes that chart 0.6.0 left. */}}
{{- define "sos.unguardedReplicas" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print (include "sos.fullname" .) "-storage") }}
{{- dig "annotations" "sos/unguarded-replicas" .spec.replicas .metadata }}
{{- else }}0{{ end }}
{{- end }}

{{/* Those revisions, if they would take away storage nodes. One without any leaves them running. */}}
{{- define "sos.prunedRevisions" -}}
{{- $before := include "sos.unguardedReplicas" . | int }}
{{- if and $before (gt (int .Values.storageNodes.replicas) $before) (not .Values.keepUnguardedRevisions) }}
{{- include "sos.unguardedRevisions" . }}
{{- end }}
{{- end }}

{{/*
Not empty if a hook creates the first storage nodes' StatefulSet, without pods. --cleanup-on-fail
would otherwise delete it as a new resource. Before 4.2, Helm refuses to update what a hook created.
*/}}
{{- define "sos.createsStorageInHook" -}}
{{- $name := include "sos.fullname" . }}
{{- $voters := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $storage := lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-storage") }}
{{- if and $voters (not $storage) }}
{{- if semverCompare ">=4.2.0" .Capabilities.HelmVersion.Version }}true{{ end }}
{{- end }}
{{- end }}
