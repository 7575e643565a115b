local x = 1
for i = 1, 5000 do x = (x * 31 + i) % 1000003 end
return redis.call('SET', KEYS[1], x)
