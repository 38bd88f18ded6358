{{/* The configuration file: .Values.config with the chart's defaults applied. */}}
{{- define "idemproxy.config" -}}
{{- $config := deepCopy .Values.config -}}
{{- $server := default (dict) $config.server -}}
{{- if not (hasKey $server "drain_delay") -}}
{{- $_ := set $server "drain_delay" (ternary "0s" "5s" (eq (include "idemproxy.native" .) "true")) -}}
{{- end -}}
{{- $_ := set $config "server" $server -}}
{{- $_ := set $config "store" (include "idemproxy.storeConfig" . | fromYaml) -}}
{{- toYaml $config -}}
{{- end -}}

{{/* The configuration's store section with the chart's defaults applied. */}}
{{- define "idemproxy.storeConfig" -}}
{{- $store := deepCopy (default (dict) .Values.config.store) -}}
{{- $type := include "idemproxy.store" . -}}
{{- $shared := has $type (list "redis" "postgres") -}}
{{- if and $shared (not (hasKey $store "key_prefix")) -}}
{{- $_ := set $store "key_prefix" (include "idemproxy.keyPrefix" .) -}}
{{- end -}}
{{- $settings := default (dict) (get $store $type) -}}
{{- if or (not $shared) $settings.url $settings.url_file $settings.addresses -}}
{{- else if and (eq $type "redis") (.Values.redis).enabled -}}
{{- if pick $settings "url" "url_file" "addresses" "username" "password" "password_file" "wait_replicas" -}}
{{- fail "redis.enabled: a Redis store without an address is the bundled one, which takes no credentials or wait_replicas in store.redis. Disable it to use your own store" -}}
{{- end -}}
{{- $_ := set $store "redis" (mergeOverwrite (dict "url" (include "idemproxy.redis.url" .) "password_file" "/etc/idemproxy/redis/redis-password") $settings) -}}
{{- else if .Values.existingSecret -}}
{{- $_ := set $store $type (set $settings "url_file" (printf "/etc/idemproxy/secrets/%s-url" $type)) -}}
{{- end -}}
{{- toYaml $store -}}
{{- end -}}

{{/* The default key prefix in a shared store. It includes the chart's alias, which distinguishes two proxies in one release. */}}
{{- define "idemproxy.keyPrefix" -}}
{{- printf "idem:%s:%s:" .Release.Namespace .Release.Name -}}
{{- if ne .Chart.Name "idemproxy" }}{{ .Chart.Name }}:{{ end -}}
{{- end -}}

{{/* Name of the ConfigMap with the configuration. */}}
{{- define "idemproxy.configMapName" -}}
{{- default (include "idemproxy.fullname" .) .Values.existingConfigMap -}}
{{- end -}}

{{/* The port of server.listen or admin.listen. Call it with (list . "admin" ":9090"). */}}
{{- define "idemproxy.port" -}}
{{- $root := index . 0 -}}
{{- $listen := default (index . 2) (dig (index . 1) "listen" "" $root.Values.config) -}}
{{- regexFind "[0-9]+$" $listen -}}
{{- end -}}

{{/*
Pod annotations with a checksum that triggers a restart. The checksum covers the whole configuration or,
with onConfigChange: reload, only the settings that can't be reloaded (see idemproxy serve --help).
*/}}
{{- define "idemproxy.annotations" -}}
{{- if not .Values.existingConfigMap -}}
{{- $config := include "idemproxy.config" . | fromYaml -}}
{{- if eq .Values.onConfigChange "reload" -}}
{{- $config = omit $config "routes" "defaults" "limits" -}}
{{- $_ := set $config "log" (omit (default (dict) $config.log) "level" "access") -}}
{{- end -}}
checksum/idemproxy: {{ toJson $config | sha256sum }}
{{- end -}}
{{- end -}}
