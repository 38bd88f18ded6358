package redisstore

// luaCheckPreviousVersion is the part of luaReadIndex that fails while instances of version 0.6 use the store,
// because they don't update the index. The script's second key is driver.PreviousCensusID.
//
// That entry's TTL (24 hours) exceeds the index's, so an instance that ran between two listings is noticed too. The
// entry is deleted ten minutes after its lease has expired, because an instance stops renewing it while it drains.
//
// To drop support for 0.6, delete this file, the uses of that constant, and describeRejection's case for NOINDEX.
const luaCheckPreviousVersion = `
local left = redis.call('PTTL', KEYS[2])
if left ~= -2 then
  redis.call('DEL', index)
  local lease = left - (tonumber(redis.call('GETRANGE', KEYS[2], 26, 39)) or 0)
  if lease > -600000 then return {err = 'NOINDEX idemproxy 0.6 has used it in the last ten minutes'} end
  redis.call('DEL', KEYS[2])
end
`
