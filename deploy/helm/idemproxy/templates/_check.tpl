{{/* Validates the values, and rejects any that would let an operation execute twice. */}}
{{- define "idemproxy.check" -}}
{{- include "idemproxy.checkListeners" . -}}
{{- include "idemproxy.checkKnown" . -}}
{{- include "idemproxy.checkContainer" . -}}
{{- include "idemproxy.checkEffect" . -}}
{{- $store := include "idemproxy.store" . -}}
{{- if and (has $store (list "memory" "file")) (or .Values.autoscaling.enabled (gt (int .Values.replicaCount) 1)) -}}
{{- $single := ternary "run the application as a single pod with the Recreate strategy, and confirm that with replicaCount: 1" "set replicaCount: 1 and autoscaling.enabled: false" (eq .Values.mode "sidecar") -}}
{{- fail (printf "replicaCount: the %q store is local to one replica, so several replicas would each execute the same key. Set config.store.type to redis (redis.enabled installs one) or postgres, or %s" $store $single) -}}
{{- end -}}
{{- if not (or (dig "upstream" "url" "" .Values.config) .Values.existingConfigMap) -}}
{{- fail "config.upstream.url: required; set it to the application's URL, such as http://my-app:3000, or http://127.0.0.1:3000 in sidecar mode" -}}
{{- end -}}
{{- end -}}

{{/* Rejects listen addresses that probes or the Service can't reach. */}}
{{- define "idemproxy.checkListeners" -}}
{{- range $part, $default := dict "server" ":8080" "admin" ":9090" -}}
{{- $listen := dig $part "listen" $default $.Values.config -}}
{{- if not (regexMatch ":[0-9]+$" $listen) -}}
{{- fail (printf "config.%s.listen: must be an address with a numeric port, such as %s. Probes and Services need the port, so it can't be empty or a variable" $part $default) -}}
{{- end -}}
{{- if and (regexMatch "^(127\\.|localhost:|\\[::1\\]:)" $listen) (or (eq $part "admin") (eq $.Values.mode "standalone")) -}}
{{- fail (printf "config.%s.listen: probes and Services can't reach a loopback address; use %s" $part $default) -}}
{{- end -}}
{{- $port := regexFind "[0-9]+$" $listen -}}
{{- if and (eq $.Values.mode "sidecar") (regexMatch (printf "//(127\\.0\\.0\\.1|localhost|\\[::1\\]):%s/?$" $port) (dig "upstream" "url" "" $.Values.config)) -}}
{{- fail (printf "config.%s.listen: port %s is the application's port in config.upstream.url, and containers in a pod share their ports; use another, such as \":1%s\"" $part $port (trimPrefix ":" $default)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Rejects a variable store type, overridden selector labels, and autoscaling without a CPU request. */}}
{{- define "idemproxy.checkKnown" -}}
{{- if contains "${" (include "idemproxy.store" .) -}}
{{- fail "config.store.type: can't be a variable, because it determines the volumes, the Secret and the replica count" -}}
{{- end -}}
{{- range $values := list "commonLabels" "podLabels" -}}
{{- range $label := list "app.kubernetes.io/name" "app.kubernetes.io/instance" -}}
{{- if hasKey (default (dict) (get $.Values $values)) $label -}}
{{- fail (printf "%s: can't set %s, which the chart's selectors use; see nameOverride" $values $label) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if and .Values.autoscaling.enabled (not (or (dig "requests" "cpu" "" .Values.resources) (dig "limits" "cpu" "" .Values.resources))) -}}
{{- fail "resources.requests.cpu: required for autoscaling, which measures CPU utilization against it" -}}
{{- end -}}
{{- end -}}

{{/* Rejects container overrides that bypass config, and a store without an address. */}}
{{- define "idemproxy.checkContainer" -}}
{{- $containers := (include "idemproxy.podSpec" . | fromYaml).containers -}}
{{- if not (kindIs "slice" $containers) -}}
{{- fail "podSpec.containers: must be a list; to change the chart's container, add an entry named idemproxy" -}}
{{- end -}}
{{- $container := first $containers -}}
{{- range $name, $port := dict "idem-http" (list . "server" ":8080") "idem-admin" (list . "admin" ":9090") -}}
{{- $found := false -}}
{{- range $container.ports -}}
{{- $found = or $found (and (eq .name $name) (eq (toString .containerPort) (include "idemproxy.port" $port))) -}}
{{- end -}}
{{- if not $found -}}
{{- fail (printf "podSpec.containers: Services and probes need the port %s of the container idemproxy; set config.%s.listen to change it" $name (index $port 1)) -}}
{{- end -}}
{{- end -}}
{{- if not (and $container.args $container.volumeMounts) -}}
{{- fail "podSpec.containers: can't remove args or volumeMounts from the container idemproxy" -}}
{{- end -}}
{{- range $container.env -}}
{{- if has .name (list "IDEMPROXY_STORE_TYPE" "IDEMPROXY_SERVER_LISTEN" "IDEMPROXY_ADMIN_LISTEN" "IDEMPROXY_SERVER_DRAIN_DELAY" "IDEMPROXY_SERVER_SHUTDOWN_GRACE") -}}
{{- fail (printf "env: can't set %s; set it in config, where the chart reads the store type, ports and drain time" .name) -}}
{{- end -}}
{{- end -}}
{{- range $container.args -}}
{{- if regexMatch "^--(admin-)?listen" . -}}
{{- fail "args: set config.server.listen and config.admin.listen instead of the flags, because the chart reads the ports from config" -}}
{{- end -}}
{{- if regexMatch "^--store(=|$)" . -}}
{{- fail "args: set config.store.type instead of --store, because it determines the volumes, the Secret and the replica count" -}}
{{- end -}}
{{- end -}}
{{- $type := include "idemproxy.store" . -}}
{{- $store := dig $type (dict) (include "idemproxy.storeConfig" . | fromYaml) -}}
{{- $named := or .Values.existingConfigMap $store.url $store.url_file $store.addresses -}}
{{- if and (has $type (list "redis" "postgres")) (not $named) (not $container.envFrom) (lt (len (default list $container.env)) 3) -}}
{{- fail (printf "existingSecret: set it to a Secret with the store's URL as %s-url, set config.store.%s, or install a Redis with redis.enabled: true" $type $type) -}}
{{- end -}}
{{- end -}}

{{/* Rejects values that would have no effect or would bypass the other checks. */}}
{{- define "idemproxy.checkEffect" -}}
{{- if not .Values.enabled -}}
{{- fail "enabled: false only works with `condition: idemproxy.enabled` on the dependency in your Chart.yaml" -}}
{{- end -}}
{{- with .Values -}}
{{- if hasKey .podSpec "terminationGracePeriodSeconds" -}}
{{- fail "podSpec.terminationGracePeriodSeconds: set terminationGracePeriodSeconds instead, so that the chart can validate it" -}}
{{- end -}}
{{- range $field, $value := dict "replicas" "replicaCount" "template" "podSpec" "selector" "nameOverride" -}}
{{- if hasKey $.Values.deploymentSpec $field -}}
{{- fail (printf "deploymentSpec.%s: set %s instead" $field $value) -}}
{{- end -}}
{{- end -}}
{{- if and .deploymentSpec.strategy (has (include "idemproxy.store" $) (list "memory" "file")) -}}
{{- fail "deploymentSpec.strategy: can't be set with the memory or file store, which requires Recreate because two pods wouldn't share keys" -}}
{{- end -}}
{{- if and .serviceMonitorSpec (not .metrics.monitor.enabled) -}}
{{- fail "serviceMonitorSpec: has no effect unless metrics.monitor.enabled is true" -}}
{{- end -}}
{{- if eq .mode "sidecar" -}}
{{- if or .deploymentSpec .serviceSpec .ingress.enabled .httpRoute.enabled -}}
{{- fail "deploymentSpec, serviceSpec, ingress, httpRoute: not supported in sidecar mode; define these objects in the application's chart" -}}
{{- end -}}
{{- if or (omit .podSpec "containers" "volumes") (gt (len (include "idemproxy.podSpec" $ | fromYaml).containers) 1) -}}
{{- fail "podSpec: sidecar mode supports only volumes and the container named idemproxy; set other fields in the application's chart" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
