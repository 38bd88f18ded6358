{{/* The configuration file: .Values.config with the chart's defaults applied. */}}
{{- define "idemproxy.config" -}}
{{- $config := deepCopy .Values.config -}}
{{- $server := default (dict) $config.server -}}
{{- if not (hasKey $server "drain_delay") -}}
{{- $_ := set $server "drain_delay" (ternary "0s" "5s" (eq (include "idemproxy.native" .) "true")) -}}
{{- end -}}
{{- $_ := set $config "server" $server -}}
{{- $_ := set $config "store" (include "idemproxy.storeConfig" (list . $config) | fromYaml) -}}
{{- range $direction, $other := .Values.migrate -}}
{{- if $other }}{{ $_ := set $config "migrate" (dict $direction "other.yaml") }}{{ end -}}
{{- end -}}
{{- toYaml $config -}}
{{- end -}}

{{/* The other configuration file during a migration, or nothing. Its store has the same defaults as the store in config. */}}
{{- define "idemproxy.otherConfig" -}}
{{- with or (.Values.migrate).to (.Values.migrate).from -}}
{{- $other := merge (pick (deepCopy .) "store" "defaults" "routes") (dict "store" (dict "type" "redis")) -}}
{{- toYaml (set $other "store" (include "idemproxy.storeConfig" (list $ $other) | fromYaml)) -}}
{{- end -}}
{{- end -}}

{{/* The data of a ConfigMap with the configuration files. */}}
{{- define "idemproxy.configFiles" -}}
idemproxy.yaml: |
  {{- include "idemproxy.config" . | nindent 2 }}
{{- with include "idemproxy.otherConfig" . }}
other.yaml: |
  {{- . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* A configuration's store section with the chart's defaults applied. Call it with (list . CONFIG). */}}
{{- define "idemproxy.storeConfig" -}}
{{- $root := first . -}}
{{- $store := deepCopy (default (dict) (last .).store) -}}
{{- $type := default "memory" $store.type -}}
{{- $shared := has $type (list "redis" "postgres") -}}
{{- if and $shared (not (hasKey $store "key_prefix")) -}}
{{- $_ := set $store "key_prefix" (include "idemproxy.keyPrefix" $root) -}}
{{- end -}}
{{- $settings := default (dict) (get $store $type) -}}
{{- if or (not $shared) $settings.url $settings.url_file $settings.addresses -}}
{{- else if and (eq $type "redis") ($root.Values.redis).enabled -}}
{{- if pick $settings "url" "url_file" "addresses" "username" "password" "password_file" "wait_replicas" -}}
{{- fail "redis.enabled: a Redis store without an address is the bundled one, which takes no credentials or wait_replicas in store.redis. Disable it to use your own store" -}}
{{- end -}}
{{- $_ := set $store "timeout" (default "2s" $store.timeout) -}}{{/* this Redis syncs every write, and a volume can stall */}}
{{- $_ := set $store "redis" (mergeOverwrite (dict "url" (include "idemproxy.redis.url" $root) "password_file" "/etc/idemproxy/redis/redis-password" "require_noeviction" true) $settings) -}}
{{- else if $root.Values.existingSecret -}}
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
with onConfigChange: reload, only the settings that can't be reloaded (see idemproxy serve --help). These include
migrate and the file that it names.
*/}}
{{- define "idemproxy.annotations" -}}
{{- if not .Values.existingConfigMap -}}
{{- $config := include "idemproxy.config" . | fromYaml -}}
{{- if eq .Values.onConfigChange "reload" -}}
{{- $config = omit $config "routes" "defaults" "limits" -}}
{{- $_ := set $config "log" (omit (default (dict) $config.log) "level" "access") -}}
{{- end -}}
checksum/idemproxy: {{ print (toJson $config) (include "idemproxy.otherConfig" .) | sha256sum }}
{{- end -}}
{{- end -}}
