// Drives the web console in Chromium. Called as `node console.mjs SCENARIO ARGUMENTS`; exits with 0 if all checks hold.

import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { createRequire } from 'node:module'

// The packages live in the directory that the tests set up, not beside this file.
const require = createRequire(process.env.CHRONIK_NODE_MODULES + '/')
const { chromium } = require('playwright-core')
const axe = require('axe-core')

const output = (program, words, input) => execFileSync(program, words, { input, encoding: 'utf8', timeout: 60000 })
const browser = await chromium.launch({ executablePath: output('sh', ['-c', 'command -v chromium']).trim() })
const context = await browser.newContext({ viewport: { width: 1400, height: 900 } })
context.setDefaultTimeout(60000)
const page = await context.newPage()

// A script error, a violation of the content security policy, a dialog or a request to another host fails the run.
const faults = []
page.on('pageerror', (error) => faults.push(error.message))
page.on('console', (message) => message.type() === 'error' && !message.text().includes('404') && faults.push(message.text()))
page.on('dialog', (dialog) => faults.push(`a dialog opened: ${dialog.message()}`))
page.on('request', (request) => new URL(request.url()).hostname === '127.0.0.1' || faults.push(request.url()))

const link = (name) => page.getByRole('link', { name, exact: true }).first().click()
const button = (name) => page.getByRole('button', { name }).click()
const fill = (label, text) => page.getByLabel(label, { exact: true }).fill(text)
const shows = (text) => page.getByText(text).first().waitFor()

async function logIn (password) {
  await fill('User name', 'admin')
  await fill('Password', password)
  await button('Log in')
  await shows('User:admin')
}

// The first steps after the README's first command. kcat and the server's commands confirm each one.
async function newcomer (url, server, bench) {
  const kcat = (words, input) => output('kcat', ['-b', '127.0.0.1:9092', '-q', ...words.split(' ')], input)
  await page.goto(url)
  await shows('Healthy')
  await link('Topics')
  await link('Create topic')
  await fill('Name', 'greetings')
  await button('Create topic')
  await shows('No records yet')
  assert.match(kcat('-L'), /topic "greetings" with 1 partitions/)

  await link('Send a record')
  await fill('Key', 'first')
  await page.locator('textarea[name=value]').fill('{"hello":"world"}')
  await button('Send')
  await shows('stored in partition 0 at offset 0')
  assert.equal(kcat('-C -t greetings -e -f %k=%s'), 'first={"hello":"world"}')

  await button('Follow')
  kcat('-P -t greetings', 'second\nthird\n')
  await shows('Records shown: 3')
  await fill('Filter', 'world')
  await button('Search')
  await shows('1 record among the 3 records examined')
  await page.locator('.record summary').click()
  await link('Open this record')
  assert.equal(await page.locator('pre').last().textContent(), '{\n  "hello": "world"\n}')

  kcat('-G readers -X auto.offset.reset=earliest -e greetings')
  kcat('-P -t greetings', 'fourth\nfifth\n')
  await link('Groups')
  await link('readers')
  assert.equal(await page.locator('.figures dd').last().textContent(), '2')
  await link('Reset offsets')
  await fill('Reset to', 'beginning')
  await button('Preview')
  await button('Reset 1 offset')
  await shows('The offsets were reset')
  assert.equal(JSON.parse(output(server, ['group', 'describe', 'readers', '--json'])).groups[0].partitions[0].lag, 5)

  await link('Cluster')
  const load = spawn(bench, '-t load --client native --rate-limit 3000 -d 60s -w 0s'.split(' '), { stdio: 'ignore' })
  try {
    // The page is not reloaded: its script must bring in the new values.
    await page.waitForFunction(() => /[kM]B\/s/.test(document.querySelector('.legend b').textContent))
    const line = await page.locator('.line.first').first().getAttribute('d')
    await page.waitForFunction((old) => document.querySelector('.line.first').getAttribute('d') !== old, line)
    await page.getByRole('region', { name: 'Busiest partitions' }).getByText('load').first().waitFor()
    await page.waitForFunction(() => /\d/.test(document.querySelectorAll('.legend b')[5].textContent))
  } finally {
    load.kill()
    await once(load, 'exit')
  }
}

// Checks each page wide and light, then narrow and dark. After a login page, it logs in as the administrator.
// Saves screenshots unless the directory is empty.
async function look (directory, password, ...urls) {
  const checked = [[1400, 'light'], [400, 'dark']]
  for (const [number, url] of urls.entries()) {
    await page.goto(url)
    await page.evaluate(axe.source)
    await page.evaluate(() => document.querySelector('.record')?.setAttribute('open', ''))
    for (const [width, colorScheme] of directory ? [...checked, [1400, 'dark'], [400, 'light']] : checked) {
      await page.setViewportSize({ width, height: 800 })
      await page.emulateMedia({ colorScheme })
      const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }))
      const serious = violations.filter(({ impact }) => ['serious', 'critical'].includes(impact))
      faults.push(...serious.map(({ id, nodes }) => `${url} at ${width} pixels: ${id}: ${nodes[0].html}`))
      if (await page.evaluate(() => document.documentElement.scrollWidth) > width) faults.push(`${url} is wider than ${width} pixels`)
      if (directory) await page.screenshot({ path: `${directory}/${number}-${width}-${colorScheme}.png`, fullPage: true })
    }
    if (url.includes('/login')) await logIn(password)
  }
}

// Reads the record of the registry's manual page, and follows the link to its schema.
async function decoded (url, password) {
  await page.goto(url)
  if (password) await logIn(password)
  await page.locator('.record summary').first().click()
  await link('Open this record')
  assert.equal(await page.locator('pre').last().textContent(), '{\n  "item": "tea"\n}')
  await page.getByRole('link', { name: 'orders-value' }).click()
  await shows('"name": "Order"')
}

async function screenshot (url, path) {
  await page.setViewportSize({ width: 1280, height: 860 })
  await page.goto(url)
  await page.screenshot({ path })
}

try {
  await { newcomer, look, decoded, screenshot }[process.argv[2]](...process.argv.slice(3))
  assert.deepEqual(faults, [])
} finally {
  await browser.close()
}
