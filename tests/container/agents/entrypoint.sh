#!/bin/sh -e
# Runs one program to its end, as a migration would, and then the agent.
if command -v node > /dev/null; then
  node -p shopSettings.model
  exec node agent.mjs
fi
python -c 'import shop_settings'
exec python agent.py
