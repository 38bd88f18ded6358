package redisstore

import (
	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
)

// An entry is one string, whose own expiry is the entry's. It begins with
//
//	id2     the version of the layout
//	c|u|r   claimed, unknown, recorded
//	22      the token
//	14      of a claim: how many ms before the entry its lease ends, in decimal; else zeros
//
// and Data follows. So what is left of a lease is PTTL less the margin, and Redis' clock counts.
const (
	versionLength = len("id2c") + driver.TokenLength // what a dedup.Version is compared with
	headerLength  = versionLength + 14
)

// A script is a Lua script with one key. It uses plain commands of Redis 6.0.
type script struct {
	source string
	sha    string // the name the server knows it by
}

func newScript(source string) *script {
	source = luaFail + source
	return &script{source, redis.NewScript(source).Hash()}
}

// luaFail begins every script. fail returns an error of redis.pcall to the client. Redis before
// 7 puts the place in the script before the code ("@user_script: 5: -OOM …"), which would hide
// the code.
const luaFail = `
local key = KEYS[1]
local function fail(e)
  local coded = string.match(e.err, '%-(%u+ .*)')
  return coded and {err = coded} or e
end
`

// luaSwap takes
//
//	1  the first 26 bytes of the entry that was seen, or nothing
//	2  those of the next one, or nothing
//	3  its TTL in ms; 0 if that stays
//	4  the next entry; only its Data if 5 is there
//	5  its lease in ms, 0 if that stays: for changes that leave something as it was
//	6  1 if Data stays
//
// It returns 1 if that is what is there now, 0 if nothing is there, or what is there as luaGet does up to
// driver.MaxListedData: what is larger is for a round trip of its own.
const luaSwap = `
local function found(left, v) return {left, #v > 65536 and string.sub(v, 1, 40) or v, #v} end
local seen, next, ttl, value = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local v = redis.pcall('GET', key)
if not v then
  if next == '' then return 1 end
  if seen ~= '' then return 0 end
  local r = redis.pcall('SET', key, value, 'PX', ttl)
  return r.err and fail(r) or 1
end
if type(v) == 'table' then return fail(v) end

local version = #v >= 40 and string.sub(v, 1, 26)
if version ~= seen then
  local left = redis.call('PTTL', key)
  local leaseEnded = string.sub(seen, 4, 4) == 'u' and version == 'id2c' .. string.sub(seen, 5)
    and left <= tonumber(string.sub(v, 27, 40))
  if not leaseEnded then
    if version ~= next then return found(left, v) end
    return 1 -- done before
  end
end

if next == '' then
  local r = redis.pcall('DEL', key)
  return type(r) == 'table' and fail(r) or 1
end
if ARGV[5] then
  local left, lease, margin = redis.call('PTTL', key), tonumber(ARGV[5]), 0
  if left < 1 then return found(left, v) end
  ttl = tonumber(ttl)
  if ttl == 0 then ttl = left end
  if string.sub(next, 4, 4) == 'c' then
    if lease == 0 then lease = left - tonumber(string.sub(v, 27, 40)) end
    ttl = math.max(ttl, lease)
    margin = ttl - lease
  end
  if ARGV[6] then value = string.sub(v, 41) end
  value = next .. string.format('%014.0f', margin) .. value
end
local r = redis.pcall('SET', key, value, 'PX', ttl)
if r.err and string.find(r.err, 'OOM', 1, true) then
  -- At maxmemory Redis refuses a script's first write, but not its second.
  redis.call('PEXPIRE', key, ttl)
  r = redis.pcall('SET', key, value, 'PX', ttl)
end
return r.err and fail(r) or 1
`

// luaTouch takes the first 26 bytes of an entry. If that is there, it makes a write that changes
// nothing, and returns 1. It is sent as text, since the WAIT behind it can't wait for a second attempt.
const luaTouch = `
local left = redis.call('PTTL', KEYS[1])
if left < 1 or redis.call('GETRANGE', KEYS[1], 0, 25) ~= ARGV[1] then return 0 end
return redis.call('PEXPIRE', KEYS[1], left)
`

// luaGet takes the size up to which the whole entry is returned, above it only its header. It
// returns 0 if nothing is there, or what is left of the TTL in ms, the entry, and its size.
const luaGet = `
local size, v = redis.pcall('STRLEN', key), nil
if type(size) == 'table' then return fail(size) end
if size > tonumber(ARGV[1]) then
  v = redis.call('GETRANGE', key, 0, 39)
else
  v = redis.call('GET', key)
end
return v and {redis.call('PTTL', key), v, size} or 0
`
