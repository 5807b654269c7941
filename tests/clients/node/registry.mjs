// Reads records of the Python scenario `serializers`, and registers a schema: `node registry.mjs HOST:PORT URL`.

import assert from 'node:assert/strict'
import { createRequire } from 'node:module'

const require = createRequire(process.env.CHRONIK_NODE_MODULES + '/')
const { Kafka, logLevel } = require('kafkajs')
const { SchemaRegistry } = require('@kafkajs/confluent-schema-registry')

const [broker, host] = process.argv.slice(2)
const registry = new SchemaRegistry({ host })
const consumer = new Kafka({ brokers: [broker], logLevel: logLevel.NOTHING }).consumer({ groupId: 'node', maxWaitTimeInMs: 100 })
const topics = ['avro', 'json', 'protobuf']
const values = new Map()
await consumer.subscribe({ topics, fromBeginning: true })
await new Promise((resolve) => consumer.run({
  eachMessage: async ({ topic, message }) => message.offset === '0' && values.set(topic, message.value).size === topics.length && resolve()
}))
await consumer.disconnect()
for (const [topic, value] of values) {
  const order = await registry.decode(value)
  assert.deepEqual([order.item, order.price.cents], ['thé', 250], topic)
}

const schema = (type) => ({ type: 'AVRO', schema: JSON.stringify({ type: 'record', name: 'N', namespace: 'node', fields: [{ name: 'n', type }] }) })
const { id } = await registry.register(schema('int'))
assert.equal(await registry.getRegistryIdBySchema('node.N', schema('int')), id)
assert.equal((await new SchemaRegistry({ host }).decode(await registry.encode(id, { n: 7 }))).n, 7)
await assert.rejects(registry.register(schema('string')), /TYPE_MISMATCH/)
