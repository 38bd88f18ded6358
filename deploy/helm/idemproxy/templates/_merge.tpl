{{/*
Merges a user's spec over the chart's, in place. Call it with (list OURS THEIRS). Maps are merged recursively. A list entry is
merged into the entry with the same name, or appended. Other values replace the chart's, and null deletes a field.
*/}}
{{- define "idemproxy.merge" -}}
{{- $ours := index . 0 -}}
{{- range $key, $theirs := index . 1 -}}
{{- $own := get $ours $key -}}
{{- if kindIs "invalid" $theirs -}}
{{- $_ := unset $ours $key -}}
{{- else if and (kindIs "map" $theirs) (kindIs "map" $own) -}}
{{- include "idemproxy.merge" (list $own $theirs) -}}
{{- else if and (kindIs "slice" $theirs) (kindIs "slice" $own) -}}
{{- $_ := set $ours $key (include "idemproxy.mergeList" (list $key $own $theirs) | fromJsonArray) -}}
{{- else -}}
{{- $_ := set $ours $key $theirs -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Merges two lists and returns the result as JSON. */}}
{{- define "idemproxy.mergeList" -}}
{{- $key := index . 0 -}}
{{- $own := index . 1 -}}
{{- $name := get (dict "volumeMounts" "mountPath" "endpoints" "port" "podMetricsEndpoints" "port") $key | default "name" -}}
{{- $all := $own -}}
{{- range $entry := index . 2 -}}
{{- $new := true -}}
{{- range $known := ternary $own list (kindIs "map" $entry) -}}
{{- if and (hasKey $entry $name) (eq (get $known $name) (get $entry $name)) -}}
{{- $new = false -}}
{{- if has $key (list "env" "volumes") -}}{{/* these can have only one source, so drop the old one */}}
{{- range keys $known }}{{ $_ := unset $known . }}{{ end -}}
{{- end -}}
{{- include "idemproxy.merge" (list $known $entry) -}}
{{- end -}}
{{- end -}}
{{- if $new }}{{ $all = append $all $entry }}{{ end -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}
