# No settings: all defaults, and no routes.
routes: []
