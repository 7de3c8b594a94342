{{- $name := include "tailpost.name" . }}
{{- if .Values.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (include "tailpost.labels" . | fromYaml) .Values.podMonitor.labels | toJson }}
spec:
  selector:
    matchLabels: {{- include "tailpost.selector" . | nindent 6 }}
  podMetricsEndpoints: [{port: http, path: /metrics}]
{{- end }}
{{- if .Values.rules.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ merge (include "tailpost.labels" . | fromYaml) .Values.rules.labels | toJson }}
{{- $rules := .Files.Get "files/rules.yaml" }}
{{- if .Values.podMonitor.enabled }}
{{- /* The PodMonitor gives the job its name, so this release can watch its own pods. */}}
{{- $up := printf `up{job="%s/%s"}` .Release.Namespace $name }}
{{- $rules = regexReplaceAllLiteral `#.*\s+expr: absent\(tailpost_up\).*` $rules (printf "expr: %s == 0 or absent(%s)" $up $up) }}
{{- end }}
spec: {{- $rules | nindent 2 }}
{{- end }}
{{- if .Values.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {{ merge (include "tailpost.labels" . | fromYaml) .Values.dashboard.labels | toJson }}
data:
  tailpost.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
