# Regression cases: duplicate names and names of maximum length.
nameOverride: a-very-long-name-a-very-long-name-a-very-long-name-a-very-long-name-a-very
deploymentSpec: {strategy: {type: Recreate}}
replicaCount: 0
extraEnv: [{name: POD_NAME, value: mine}, {name: GOMEMLIMIT, value: 100MiB}]
config: {server: {listen: "[::]:8081"}, control: {listen: "127.0.0.1:9091"}, upstream: {max_idle_conns: 3000000}}
commonLabels: {app.kubernetes.io/version: "1"}
podLabels: {app.kubernetes.io/version: "2"}
serviceAccount: {name: "123"}
