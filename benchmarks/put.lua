-- wrk: closed-loop puts (or gets) of random keys among KEYS, through one of two APIs.
--   API=etcd   POST /v3/kv/put and /v3/kv/range, JSON with base64 (etcd's gateway)
--   API=ours   PUT and GET /v1/kv/{key}, the value as the body
-- VALUE bytes a value; BATCH > 1: so many puts in one atomic request (etcd's Txn, our POST /v1/kv). Prints one line of JSON.
-- ACTION=list reads all keys with PREFIX, which must end with a slash.
-- AUTHORIZATION is the value of that header. The rate leaves out the first WARM_UP_S seconds. Only for our API:
--   FORWARDED_CLIENTS=N  X-Forwarded-For names one of N addresses, at most 254
--   TRACED=1             the headers of a proxy that traces requests, with other ids for each key
--   ACTION=safe-put      each put has a new Idempotency-Key, which begins with RUN
--   ACTION=safe-create   each such put also creates a new key, with If-None-Match

local api = os.getenv("API") or "ours"
local action = os.getenv("ACTION") or "put"
local value = string.rep("v", tonumber(os.getenv("VALUE") or "256"))
local keys = tonumber(os.getenv("KEYS") or "10000")
local batch = tonumber(os.getenv("BATCH") or "1")
local authorization = os.getenv("AUTHORIZATION") ~= "" and os.getenv("AUTHORIZATION") or nil
local forwarded_clients = tonumber(os.getenv("FORWARDED_CLIENTS") or "0")
local is_traced = os.getenv("TRACED") == "1"
local prefix = os.getenv("PREFIX")
local warm_up_s = tonumber(os.getenv("WARM_UP_S") or "0")
local run = os.getenv("RUN") or tostring(os.time())
local alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"

local function base64(text)
  local out = {}
  for at = 1, #text, 3 do
    local a, b, c = text:byte(at, at + 2)
    local number = a * 65536 + (b or 0) * 256 + (c or 0)
    for place = 3, 0, -1 do
      local digit = math.floor(number / 64 ^ place) % 64
      out[#out + 1] = alphabet:sub(digit + 1, digit + 1)
    end
    if not b then out[#out - 1] = "=" end
    if not c then out[#out] = "=" end
  end
  return table.concat(out)
end

local value64 = base64(value)
local json = { ["Content-Type"] = "application/json", Authorization = authorization }
local octets = { ["Content-Type"] = "application/octet-stream", Authorization = authorization }
local bodiless = { Authorization = authorization }

local function name(number)
  return "key" .. string.format("%08d", number):reverse()
end

local function list()
  if api ~= "etcd" then return wrk.format("GET", "/v1/kv?prefix=" .. prefix, bodiless) end
  local after_last = prefix:sub(1, -2) .. "0"  -- the character after the slash
  return wrk.format("POST", "/v3/kv/range", json, '{"key":"' .. base64(prefix) .. '","range_end":"' .. base64(after_last) .. '"}')
end

local function one(number)
  if action == "list" then return list() end
  local key = name(number)
  if api == "etcd" then
    if action == "get" then return wrk.format("POST", "/v3/kv/range", json, '{"key":"' .. base64(key) .. '"}') end
    return wrk.format("POST", "/v3/kv/put", json, '{"key":"' .. base64(key) .. '","value":"' .. value64 .. '"}')
  end
  local headers = action == "get" and bodiless or octets
  if forwarded_clients > 0 then headers["X-Forwarded-For"] = "127.0.1." .. (1 + number % forwarded_clients) end
  if is_traced then
    headers["X-Forwarded-Proto"] = "http"
    headers["X-Request-Id"] = string.format("%036x", number)
    headers["traceparent"] = string.format("00-%032x-%016x-01", number + 1, number + 1)
  end
  if action == "get" then return wrk.format("GET", "/v1/kv/" .. key, headers) end
  return wrk.format("PUT", "/v1/kv/" .. key, headers, value)
end

local safe_template  -- has a %s for the key, and one for the Idempotency-Key
local safe_count = 0

local function safe_write()
  safe_count = safe_count + 1
  local key, unique = name(math.random(keys) - 1), run .. "-" .. safe_count
  return safe_template:format(action == "safe-create" and key .. "-" .. unique or key, unique)
end

local function many(first)
  local parts = {}
  for offset = 0, batch - 1 do
    local key = name((first + offset) % keys)
    if api == "etcd" then
      parts[#parts + 1] = '{"requestPut":{"key":"' .. base64(key) .. '","value":"' .. value64 .. '"}}'
    else
      parts[#parts + 1] = '{"op":"put","key":"' .. key .. '","value_base64":"' .. value64 .. '"}'
    end
  end
  local all = table.concat(parts, ",")
  if api == "etcd" then return wrk.format("POST", "/v3/kv/txn", json, '{"success":[' .. all .. ']}') end
  return wrk.format("POST", "/v1/kv", json, '{"ops":[' .. all .. ']}')
end

local requests = {}
local is_prepared = batch > 1 or keys <= 10000  -- more requests would take long to prepare

init = function()
  math.randomseed(os.time())
  if action == "safe-put" or action == "safe-create" then
    octets["Idempotency-Key"] = "%s"
    if action == "safe-create" then octets["If-None-Match"] = "*" end
    safe_template = wrk.format("PUT", "/v1/kv/%s", octets, value)
    return
  end
  if not is_prepared then return end
  local count = batch > 1 and 64 or keys
  for number = 1, count do
    requests[number] = batch > 1 and many(number * batch) or one(number - 1)
  end
end

local ffi = require("ffi")
ffi.cdef("int clock_gettime(int clock, long *time);")
local CLOCK_MONOTONIC, timespec = 1, ffi.new("long[2]")
local warm_at, only_thread
warm_requests = 0  -- global, so that done() can fetch it from the thread

-- In a closed loop, each request follows a reply.
local function count_if_warm()
  ffi.C.clock_gettime(CLOCK_MONOTONIC, timespec)
  local now = tonumber(timespec[0]) + tonumber(timespec[1]) / 1e9
  warm_at = warm_at or now + warm_up_s  -- wrk asks for one request just before it starts its clock
  if now >= warm_at then warm_requests = warm_requests + 1 end
end

setup = function(thread)
  only_thread = thread
end

request = function()
  if warm_up_s > 0 then count_if_warm() end
  if safe_template then return safe_write() end
  if not is_prepared then return one(math.random(keys) - 1) end
  return requests[math.random(#requests)]
end

done = function(summary, latency)
  local e = summary.errors
  local bad = e.status + e.connect + e.read + e.write + e.timeout
  local counted = warm_up_s > 0 and only_thread:get("warm_requests") or summary.requests
  io.write(string.format('{"per_s":%.1f,"p50_us":%d,"p99_us":%d,"requests":%d,"bad":%d}\n',
    counted / (summary.duration / 1e6 - warm_up_s), latency:percentile(50), latency:percentile(99), summary.requests, bad))
end
