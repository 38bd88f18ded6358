replicaCount: 1
config: {store: {type: postgres}}
migrate:
  from: {store: {type: file}, routes: [{name: payments, path: /payments}]}
