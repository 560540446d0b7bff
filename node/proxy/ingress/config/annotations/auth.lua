-- The parts of authentication that HAProxy's rules cannot do; auth.py writes the rules that call them.
-- Each action only sets variables. The rules refuse a request unless those let it in.

local MAX_REMEMBERED = 10000
-- A namespace's passwords may take this share of a thread, and so many milliseconds at once.
local HASHING_SHARE, HASHING_BURST = 0.25, 2000
-- crypt(3) cannot be interrupted, so no check may take more milliseconds than this.
local MAX_PASSWORD_LENGTH, MAX_COST = 256, 510
local SERVER_TIMEOUT, MAX_HEADERS = 60, 200
local NOT_FORWARDED = {
  ["connection"] = true, ["content-length"] = true, ["expect"] = true, ["te"] = true, ["transfer-encoding"] = true,
  ["upgrade"] = true, ["x-kybern-auth"] = true, ["x-original-method"] = true,
}
local CRYPT_DIGITS = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"

-- Apache's variant of MD5-crypt, which htpasswd writes by default.
local function apr1(txn, password, salt)
  local function md5(text) return txn.c:digest(text, "md5") end
  local mixed = md5(password .. salt .. password)
  local text = password .. "$apr1$" .. salt .. mixed:rep(#password // 16 + 1):sub(1, #password)
  local bits = #password
  while bits > 0 do
    text = text .. (bits & 1 == 1 and "\0" or password:sub(1, 1))
    bits = bits >> 1
  end
  local sum = md5(text)
  for round = 0, 999 do
    local odd = round & 1 == 1
    local middle = (round % 3 > 0 and salt or "") .. (round % 7 > 0 and password or "")
    sum = md5((odd and password or sum) .. middle .. (odd and sum or password))
  end
  local result = "$apr1$" .. salt .. "$"
  for _, group in ipairs({{1, 7, 13}, {2, 8, 14}, {3, 9, 15}, {4, 10, 16}, {5, 11, 6}, {12}}) do
    local value = 0
    for _, position in ipairs(group) do value = value << 8 | sum:byte(position) end
    for _ = 0, #group do
      result = result .. CRYPT_DIGITS:sub((value & 63) + 1, (value & 63) + 1)
      value = value >> 6
    end
  end
  return result
end

-- Digests of the hashes with their right passwords: a browser sends its password with every request.
local remembered, remembered_count = {}, 0
local allowances = {}

local function fingerprint(txn)
  return txn.c:digest(txn:get_var("txn.hash") .. ":" .. txn.sf:http_auth_pass(), "sha256")
end

local function accept(txn)
  local key = fingerprint(txn)
  if remembered_count >= MAX_REMEMBERED then remembered, remembered_count = {}, 0 end
  remembered[key], remembered_count = true, remembered_count + 1
  txn:set_var("txn.password", "right")
end

-- Guessing passwords must not hold up the requests of other namespaces.
local function may_hash(namespace, cost)
  local time = core.now()
  local now = time.sec * 1000 + time.usec / 1000
  local last = allowances[namespace] or {left = HASHING_BURST, at = now}
  local left = math.min(HASHING_BURST, last.left + math.max(0, now - last.at) * HASHING_SHARE)
  allowances[namespace] = {left = left >= cost and left - cost or left, at = now}
  return left >= cost
end

-- Sets txn.password to "right", to "busy", or to "crypt" if HAProxy's user list has to decide.
core.register_action("check_password", {"http-req"}, function(txn, namespace, cost)
  local hash, password = txn:get_var("txn.hash"), txn.sf:http_auth_pass()
  if hash == nil or #password > MAX_PASSWORD_LENGTH then return end
  -- Each round of SHA-crypt reads the password again.
  local rounds = hash:find("^%$[56]%$") and (tonumber(hash:match("^...rounds=(%d+)")) or 5000) or 0
  cost = math.max(tonumber(cost), rounds / 2000 * #password / 32)
  if cost > MAX_COST then return end
  local salt = hash:match("^%$apr1%$([^$]+)%$")
  if remembered[fingerprint(txn)] then
    txn:set_var("txn.password", "right")
  elseif not may_hash(namespace, cost) then
    txn:set_var("txn.password", "busy")
  elseif salt then
    if apr1(txn, password, salt) == hash then accept(txn) end
  elseif hash:sub(1, 5) == "{SHA}" then
    if txn.c:base64(txn.c:digest(password, "sha1")) == hash:sub(6) then accept(txn) end
  else
    txn:set_var("txn.password", "crypt")
  end
end, 2)

core.register_action("accept_password", {"http-req"}, accept, 0)

-- The status and the headers of the answer to a request; nothing if there is none.
local function exchange(socket, request)
  socket:settimeout(SERVER_TIMEOUT)
  if not socket:connect(os.getenv("KYBERN_AUTH_SOCKET")) or not socket:send(request) then return end
  local status, headers = tonumber((socket:receive("*l") or ""):match("^HTTP/1%.%d (%d%d%d)")), {}
  for _ = 1, MAX_HEADERS do
    local line = socket:receive("*l")
    if line == "" then return status, headers end
    local name, value = (line or ""):match("^([^:]+): *(.*)$")
    if not name then return end
    headers[#headers + 1] = {name = name:lower(), value = value}
  end
end

-- Sets txn.verdict to the server's status, and copies the named headers of its answer into the request.
core.register_action("ask_server", {"http-req"}, function(txn, backend, method, names)
  local copied, cookies = {}, 0
  for name in names:gmatch("[^,]+") do copied[name:gsub("_", "-")] = true end
  local lines = {
    method .. " " .. txn.sf:pathq() .. " HTTP/1.1", "connection: close", "x-kybern-auth: " .. backend,
    "x-original-method: " .. txn.sf:method(),
  }
  for name, values in pairs(txn.http:req_get_headers()) do
    if not NOT_FORWARDED[name] then
      for number = 0, #values do lines[#lines + 1] = name .. ": " .. values[number] end
    end
    -- A client must not name itself, also not in a spelling that a backend takes for the same.
    if copied[name:gsub("_", "-")] then txn.http:req_del_header(name) end
  end
  local socket = core.tcp()
  local status, headers = exchange(socket, table.concat(lines, "\r\n") .. "\r\n\r\n")
  socket:close()
  if not status then return end
  for _, header in ipairs(headers) do
    if copied[header.name:gsub("_", "-")] then txn.http:req_add_header(header.name, header.value) end
    if header.name == "www-authenticate" and status == 401 then txn:set_var("txn.challenge", header.value) end
    if header.name == "location" then txn:set_var("txn.location", header.value, true) end
    if header.name == "set-cookie" then
      cookies = cookies + 1
      txn:set_var("txn.cookie" .. cookies, header.value, true)
    end
  end
  txn:set_var("txn.verdict", status)
end, 3)
