// kafkajs against a broker. Called as `node with_kafkajs.mjs SCENARIO HOST:PORT`; leaves with 0 only when all checks held.
// kafkajs has gzip of its own and no other codec; other compressions are read back through the other clients' suites.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'

// The packages live in the directory that the tests set up, not beside this file.
const require = createRequire(process.env.CHRONIK_NODE_MODULES + '/')
const { Kafka, CompressionTypes, ConfigResourceTypes, logLevel } = require('kafkajs')

const unique = (prefix) => `${prefix}-${randomUUID().slice(0, 12)}`
const step = (text) => console.log(`ok ${text}`)

async function eventually (probe, what, seconds = 30) {
  const deadline = Date.now() + seconds * 1000
  while (!(await probe())) {
    if (Date.now() > deadline) throw new Error(`not within ${seconds} s: ${what}`)
    await new Promise((resolve) => setTimeout(resolve, 100))
  }
}

async function createTopic (kafka, topic, numPartitions) {
  const admin = kafka.admin()
  await admin.connect()
  await admin.createTopics({ topics: [{ topic, numPartitions }], waitForLeaders: true })
  await admin.disconnect()
}

async function readAll (kafka, topic, count) {
  const consumer = kafka.consumer({ groupId: unique('js-read') })
  const records = []
  await consumer.connect()
  await consumer.subscribe({ topics: [topic], fromBeginning: true })
  await consumer.run({ eachMessage: async ({ message }) => { records.push(message) } })
  await eventually(() => records.length >= count, `${count} records of ${topic}`)
  await consumer.disconnect()
  return records
}

// The topic that the test has filled: some hundred old values of ten keys, a newest one of each, and one record more.
async function compacted (kafka) {
  const consumer = kafka.consumer({ groupId: unique('js-read') })
  const records = []
  await consumer.connect()
  await consumer.subscribe({ topics: ['compacted'], fromBeginning: true })
  await consumer.run({ eachMessage: async ({ message }) => { records.push([message.key.toString(), message.value.toString()]) } })
  await eventually(() => records.length > 0 && records.at(-1)[0] === 'last', 'the end of a compacted topic', 60)
  await consumer.disconnect()
  const newest = Object.fromEntries(records)
  for (let n = 0; n < 10; n++) assert.equal(newest[`key-${n}`], 'newest')
  assert.ok(records.length < 60, `${records.length} records are left`)
  step('compacted topic')
}

function sampleRecords () {
  const records = [
    { key: null, value: 'no key', headers: {} },
    { key: 'key', value: null, headers: {} },
    { key: '', value: '', headers: {} },
    { key: 'headers', value: 'v', headers: { one: '1', empty: '' } },
    { key: 'large', value: 'x'.repeat(300_000), headers: {} }
  ]
  for (let n = 0; n < 200; n++) records.push({ key: `k${n}`, value: `value ${n}`, headers: {} })
  return records
}

const plain = (message) => ({
  key: message.key === null ? null : message.key.toString(),
  value: message.value === null ? null : message.value.toString(),
  headers: Object.fromEntries(Object.entries(message.headers ?? {}).map(([k, v]) => [k, v.toString()]))
})

async function roundtrip (kafka) {
  for (const [name, compression, idempotent] of [
    ['no compression', CompressionTypes.None, false],
    ['gzip', CompressionTypes.GZIP, false],
    ['an idempotent producer', CompressionTypes.None, true]
  ]) {
    const topic = unique('js-round')
    await createTopic(kafka, topic, 1)
    const producer = kafka.producer({ idempotent, maxInFlightRequests: 1 })
    await producer.connect()
    const sent = sampleRecords()
    const [answer] = await producer.send({ topic, compression, acks: -1, messages: sent })
    assert.equal(answer.errorCode, 0)
    assert.equal(answer.baseOffset, '0')
    await producer.disconnect()
    const got = await readAll(kafka, topic, sent.length)
    assert.deepEqual(got.map(plain), sent)
    assert.deepEqual(got.map((m) => m.offset), sent.map((_, n) => String(n)))
    step(`round trip with ${name}`)
  }
}

async function startMember (kafka, topic, groupId) {
  const consumer = kafka.consumer({ groupId, sessionTimeout: 6000, heartbeatInterval: 500, rebalanceTimeout: 10000 })
  const member = { consumer, partitions: 0, records: [] }
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
    member.partitions = (payload.memberAssignment[topic] ?? []).length
  })
  await consumer.connect()
  await consumer.subscribe({ topics: [topic], fromBeginning: true })
  await consumer.run({
    autoCommitInterval: 100,
    eachMessage: async ({ partition, message }) => { member.records.push([partition, message.offset]) }
  })
  return member
}

async function groups (kafka) {
  const topic = unique('js-group')
  const groupId = unique('js-group')
  await createTopic(kafka, topic, 4)
  const producer = kafka.producer()
  await producer.connect()
  const messages = Array.from({ length: 400 }, (_, n) => ({ value: `${n}`, partition: n % 4 }))
  await producer.send({ topic, messages })
  const first = await startMember(kafka, topic, groupId)
  await eventually(() => first.partitions === 4 && first.records.length === 400, 'one member reads all')
  const second = await startMember(kafka, topic, groupId)
  await eventually(() => first.partitions === 2 && second.partitions === 2, 'a second member takes half')
  await second.consumer.disconnect()
  await eventually(() => first.partitions === 4, 'the partitions come back')
  await first.consumer.disconnect()
  step('join, rebalance, leave')

  const admin = kafka.admin()
  await admin.connect()
  const [offsets] = await admin.fetchOffsets({ groupId, topics: [topic] })
  assert.deepEqual(offsets.partitions.map((p) => p.offset), ['100', '100', '100', '100'])
  await producer.send({ topic, messages: [{ value: 'after', partition: 2 }] })
  const again = await startMember(kafka, topic, groupId)
  await eventually(() => again.records.length > 0, 'the group resumes')
  assert.deepEqual(again.records, [[2, '100']])
  await again.consumer.disconnect()
  step('commit and resume')

  assert.ok((await admin.listGroups()).groups.some((g) => g.groupId === groupId))
  await admin.resetOffsets({ groupId, topic, earliest: true })
  const described = (await admin.describeGroups([groupId])).groups[0]
  assert.equal(described.state, 'Empty')
  await admin.deleteGroups([groupId])
  assert.ok(!(await admin.listGroups()).groups.some((g) => g.groupId === groupId))
  await admin.disconnect()
  await producer.disconnect()
  step('groups listed, described, reset, deleted')
}

async function admin (kafka) {
  const topic = unique('js-admin')
  const client = kafka.admin()
  await client.connect()
  const configEntries = [{ name: 'retention.ms', value: '3600000' }]
  assert.equal(await client.createTopics({ topics: [{ topic, numPartitions: 3, configEntries }] }), true)
  assert.equal(await client.createTopics({ topics: [{ topic }] }), false, 'the topic is there already')
  assert.ok((await client.listTopics()).includes(topic))
  await client.createPartitions({ topicPartitions: [{ topic, count: 5 }] })
  const partitions = async () => (await client.fetchTopicMetadata({ topics: [topic] })).topics[0].partitions.length
  await eventually(async () => (await partitions()) === 5, 'five partitions')
  step('create, list, create partitions')

  const config = async (name) => {
    const resources = [{ type: ConfigResourceTypes.TOPIC, name: topic }]
    const answer = await client.describeConfigs({ includeSynonyms: false, resources })
    return answer.resources[0].configEntries.find((entry) => entry.configName === name).configValue
  }
  assert.equal(await config('retention.ms'), '3600000')
  const change = { type: ConfigResourceTypes.TOPIC, name: topic, configEntries: [{ name: 'max.message.bytes', value: '2000' }] }
  await client.alterConfigs({ resources: [change] })
  await eventually(async () => (await config('max.message.bytes')) === '2000', 'the altered config')
  step('configs')

  const producer = kafka.producer()
  await producer.connect()
  const messages = Array.from({ length: 10 }, (_, n) => ({ value: `${n}`, partition: 0, timestamp: `${1_000_000 + n * 1000}` }))
  for (const message of messages) await producer.send({ topic, messages: [message] })
  await assert.rejects(
    producer.send({ topic, messages: [{ value: 'x'.repeat(5000), partition: 0 }] }),
    (error) => error.type === 'MESSAGE_TOO_LARGE')
  await producer.disconnect()
  const [found] = (await client.fetchTopicOffsetsByTimestamp(topic, 1_004_500)).filter((p) => p.partition === 0)
  assert.equal(found.offset, '5')
  await client.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: '4' }] })
  const [watermarks] = (await client.fetchTopicOffsets(topic)).filter((p) => p.partition === 0)
  assert.deepEqual([watermarks.low, watermarks.high], ['4', '10'])
  step('offsets and delete records')

  const cluster = await client.describeCluster()
  assert.ok(cluster.brokers.length >= 1 && cluster.clusterId)
  await client.deleteTopics({ topics: [topic] })
  await eventually(async () => !(await client.listTopics()).includes(topic), 'the topic is gone')
  await client.disconnect()
  step('describe cluster, delete')
}

// Moves records with the group's offsets to the topic `moved`; every third transaction is aborted, and done again.
async function transactions (kafka) {
  const [source, tag, count] = [unique('js-txn'), unique('js'), 60]
  await createTopic(kafka, source, 1)
  const feeder = kafka.producer()
  await feeder.connect()
  await feeder.send({ topic: source, messages: Array.from({ length: count }, (_, n) => ({ value: `${n}` })) })
  await feeder.disconnect()
  const producer = kafka.producer({ transactionalId: tag, idempotent: true, maxInFlightRequests: 1 })
  await producer.connect()
  for (let moved = 0, round = 1; moved < count; round++) {
    const size = Math.min(7, count - moved)
    const messages = Array.from({ length: size }, (_, n) => ({ value: `${tag} ${moved + n}`, partition: 0 }))
    const transaction = await producer.transaction()
    await transaction.send({ topic: 'moved', messages })
    const offsets = { topics: [{ topic: source, partitions: [{ partition: 0, offset: `${moved + size}` }] }] }
    await transaction.sendOffsets({ consumerGroupId: tag, ...offsets })
    if (round % 3 === 0) {
      await transaction.abort()
      continue
    }
    await transaction.commit()
    moved += size
  }
  await producer.disconnect()
  const admin = kafka.admin()
  await admin.connect()
  const offset = async () => (await admin.fetchOffsets({ groupId: tag, topics: [source] }))[0].partitions[0].offset
  await eventually(async () => (await offset()) === `${count}`, 'the offsets of the last transaction')
  await admin.disconnect()

  const reader = kafka.consumer({ groupId: unique('js-read') })
  const values = []
  await reader.connect()
  await reader.subscribe({ topics: ['moved'], fromBeginning: true })
  await reader.run({ eachMessage: async ({ message }) => { values.push(message.value.toString()) } })
  const own = () => values.filter((value) => value.startsWith(tag)).map((value) => value.slice(tag.length + 1))
  await eventually(() => own().length >= count, 'the moved records', 60)
  await reader.disconnect()
  assert.deepEqual(own(), Array.from({ length: count }, (_, n) => `${n}`))
  step('records and offsets moved in transactions')
}

// Sends 0, 1, 2… to partition 0 of a topic, prints each acknowledged value with its offset, and stops when standard input ends.
async function chaos (kafka, topic) {
  let stopping = false
  process.stdin.on('end', () => { stopping = true }).resume()
  const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1, retry: { retries: 1000, maxRetryTime: 1000 } })
  await producer.connect()
  let sent = 0
  for (; !stopping; sent++) {
    const [answer] = await producer.send({ topic, messages: [{ value: `${sent}`, partition: 0 }] })
    console.log(`acked ${sent} ${answer.baseOffset}`)
  }
  await producer.disconnect()
  console.log(`sent ${sent}`)
}

// Reads the topics from their start and prints a `topic offset key value` line for each record until it is killed.
async function follow (kafka, isolation, ...topics) {
  const consumer = kafka.consumer({ groupId: unique('js-follow'), readUncommitted: isolation === 'read_uncommitted', maxWaitTimeInMs: 500 })
  const crash = new Promise((resolve, reject) => consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || reject(payload.error)))
  await consumer.connect()
  await consumer.subscribe({ topics, fromBeginning: true })
  const eachMessage = async ({ topic, message }) => console.log(`${topic} ${message.offset} ${message.key} ${message.value ?? ''}`)
  await Promise.all([consumer.run({ eachMessage }), crash])
}

// How the client gets in, when the test says it; a plain connection otherwise.
function wayIn () {
  const given = (name) => process.env[`CHRONIK_TEST_${name}`]
  const file = (name) => given(name) && readFileSync(given(name), 'utf8')
  const protocol = given('PROTOCOL') ?? 'PLAINTEXT'
  return {
    // By itself it logs in again ten seconds early, however short the time is that it has.
    reauthenticationThreshold: 1000,
    ssl: protocol.endsWith('SSL') && { ca: [file('CA')], cert: file('CERTIFICATE'), key: file('KEY') },
    sasl: protocol.startsWith('SASL') ? { mechanism: given('MECHANISM').toLowerCase(), username: given('USER'), password: given('PASSWORD') } : undefined
  }
}

const [name, bootstrap, ...rest] = process.argv.slice(2)
const kafka = new Kafka({ clientId: 'chronik-kafkajs', brokers: bootstrap.split(','), ...wayIn(), logLevel: logLevel.NOTHING, retry: { retries: 8 } })
await { roundtrip, groups, admin, compacted, follow, transactions, chaos }[name](kafka, ...rest)
console.log(`passed ${name}`)
process.exit(0)
