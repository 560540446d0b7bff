-- Holds a request until its backend's switch goes down. holding.py writes the settings above these lines.
-- A request that is not held any longer goes on as any other, and gets 503 if there is no server.

local POLL_INTERVAL_MS = 100

-- Held requests are counted by the second in which they came. HAProxy ends a script without notice when its client
-- goes away, and a plain count would keep that request's place for ever.
local of_node, of_namespace = {}, {}

local function count(seconds, now)
  local sum = 0
  for slot = 0, HOLD_TIMEOUT do
    local second = seconds[slot]
    if second and now - second.at <= HOLD_TIMEOUT then sum = sum + second.held end
  end
  return sum
end

local function enter(seconds, now)
  local slot = now % (HOLD_TIMEOUT + 1)
  if not seconds[slot] or seconds[slot].at ~= now then seconds[slot] = {at = now, held = 0} end
  seconds[slot].held = seconds[slot].held + 1
  return seconds[slot]
end

local function has_room(seconds, now)
  local held = count(seconds, now)
  return held < MIN_HELD_PER_NAMESPACE or held < MAX_HELD_PER_NAMESPACE and count(of_node, now) < MAX_HELD
end

-- By backend, where `release` has sent its requests.
local targets = {}

local function wait(txn, namespace, backend)
  local began = core.now().sec
  of_namespace[namespace] = of_namespace[namespace] or {}
  if not has_room(of_namespace[namespace], began) then return end
  local own, all = enter(of_namespace[namespace], began), enter(of_node, began)
  repeat
    core.msleep(POLL_INTERVAL_MS)
  until targets[backend] or txn.sf:srv_is_up(SWITCH) ~= "1" or core.now().sec - began > HOLD_TIMEOUT
  own.held, all.held = own.held - 1, all.held - 1
end

core.register_action("hold", {"http-req"}, function(txn, namespace)
  local backend = txn.sf:be_name()
  if not targets[backend] then wait(txn, namespace, backend) end
  local target = targets[backend]
  if target then
    txn:set_var(ADDRESS_VARIABLE, target.address)
    txn:set_var(PORT_VARIABLE, target.port)
  end
end, 1)

-- A worker that a reload has replaced refuses `set server`, but a script may still enable and disable its servers.
-- With an address, the switch stays up, so that later requests to this worker get that destination too.
core.register_cli({"release"}, "release <backend> [<address> <port>]", function(_, _, name, address, port)
  local backend = core.backends[name]
  local switch = backend and backend.servers[SWITCH]
  if not switch then return end
  if address then
    backend.servers[RELEASED]:set_ready()
    targets[name] = {address = address, port = port}
  else
    switch:set_maint()
  end
end)
