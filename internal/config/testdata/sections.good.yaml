# A section whose keys are all commented out keeps its defaults.
server:
  # listen: ":8080"
store:
  redis:
routes:
