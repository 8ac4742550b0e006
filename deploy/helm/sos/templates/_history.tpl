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
