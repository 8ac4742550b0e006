{{- define "sos.name" -}}
{{ .Values.nameOverride | default .Chart.Name | lower }}
{{- end }}

{{/* At most 44 characters, to leave room for suffixes. A hash keeps shortened names distinct. */}}
{{- define "sos.fullname" -}}
{{- $chart := include "sos.name" . }}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) }}
{{- $name = .Values.fullnameOverride | default $name | replace "." "-" }}
{{- if gt (len $name) 44 }}
{{- $name = printf "%s-%s" (trunc 37 $name) (sha256sum $name | trunc 6) }}
{{- end }}
{{- $name }}
{{- end }}

{{- define "sos.releaseLabels" -}}
app.kubernetes.io/name: {{ include "sos.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects voters and storage nodes, but not the pods of jobs. */}}
{{- define "sos.nodeLabels" -}}
{{ include "sos.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* A resource's name, namespace and labels. Takes (list ROOT SUFFIX). */}}
{{- define "sos.metadata" -}}
{{- $root := first . -}}
name: {{ print (include "sos.fullname" $root) (last .) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "sos.releaseLabels" $root | nindent 2 }}
  app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}

{{/* Differs for each upgrade. It ends the names of Jobs, because a Job cannot be changed. */}}
{{- define "sos.revision" -}}
{{ list .Values .Chart.Version .Release.Revision | toJson | sha256sum | trunc 8 }}
{{- end }}

{{/* A pod's DNS name is POD.DOMAIN. */}}
{{- define "sos.domain" -}}
{{ include "sos.fullname" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The voters' DNS names, separated by spaces. */}}
{{- define "sos.voterHosts" -}}
{{- range $index := until (int .Values.replicas) }}
{{- if $index }} {{ end }}{{ include "sos.fullname" $ }}-{{ $index }}.{{ include "sos.domain" $ }}
{{- end }}
{{- end }}

{{- define "sos.nodeCount" -}}
{{ add .Values.replicas .Values.storageNodes.replicas }}
{{- end }}

{{- define "sos.updateStrategy" -}}
{{- $isSingle := eq (include "sos.nodeCount" .) "1" }}
{{- ternary "RollingUpdate" .Values.updateStrategy (and $isSingle (eq .Values.updateStrategy "Checked")) }}
{{- end }}

{{- define "sos.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "sos.endpoint" -}}
{{ include "sos.scheme" . }}://{{ include "sos.fullname" . }}.{{ .Release.Namespace }}.svc:{{ .Values.service.port }}
{{- end }}

{{- define "sos.rootSecret" -}}
{{ .Values.existingSecret | default (include "sos.fullname" .) }}
{{- end }}

{{- define "sos.clusterSecret" -}}
{{ .Values.existingClusterSecret | default (print (include "sos.fullname" .) "-cluster") }}
{{- end }}
