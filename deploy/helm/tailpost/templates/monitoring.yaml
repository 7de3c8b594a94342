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
{{- /* The PodMonitor gives the job its name. Any other scrape is recognised by the names of the pods. */}}
{{- $pods := .Values.podMonitor.enabled | ternary (printf `job="%s/%s"` .Release.Namespace $name) (printf `pod=~"%s-[0-9]+"` $name) }}
{{- $own := .Values.rules.selector | default (printf `namespace="%s",%s` .Release.Namespace $pods) }}
{{- $rules := .Files.Get "files/rules.yaml" | fromYaml }}
{{- range $rules.groups }}
{{- range .rules }}
{{- $expr := regexReplaceAll `(tailpost_\w+)(?:\{(.*?)\})?` .expr `${1}{OWN,${2}}` | replace ",}" "}" }}
{{- if and (eq .alert "TailpostUnreachable") $.Values.podMonitor.enabled }}
{{- $expr = "up{OWN} == 0 or absent(up{OWN})" }}
{{- end }}
{{- $_ := set . "expr" (replace "OWN" $own $expr) }}
{{- end }}
{{- end }}
spec: {{- toYaml $rules | nindent 2 }}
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
