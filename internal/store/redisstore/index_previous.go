package redisstore

// luaCheckPreviousVersion is the part of luaReadIndex that fails while instances of version 0.6 use the store,
// because they don't update the index. The script's second key is driver.PreviousCensusID.
//
// That entry outlives an unused index, so even an instance that has come and gone is noticed. It is deleted ten
// minutes after its lease has expired, because an instance stops renewing it while it is still draining.
const luaCheckPreviousVersion = `
local left = redis.call('PTTL', KEYS[2])
if left ~= -2 then
  redis.call('DEL', index)
  local lease = left - (tonumber(redis.call('GETRANGE', KEYS[2], 26, 39)) or 0)
  if lease > -600000 then return {err = 'NOINDEX idemproxy 0.6 has used it in the last ten minutes'} end
  redis.call('DEL', KEYS[2])
end
`
