local order = cjson.decode(redis.call('GET', KEYS[1]))
order.count = order.count + 1
redis.call('SET', KEYS[1], cjson.encode(order))
return order.count
