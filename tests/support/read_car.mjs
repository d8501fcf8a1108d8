// Reads an exported ledger with the JavaScript libraries of IPFS, without any network.
//   node read_car.mjs FILE.car        beside the folder node_modules
// Fails if a CID or a signature is wrong or a link leads nowhere. Prints what it found as JSON.
import assert from 'node:assert'
import crypto from 'node:crypto'
import fs from 'node:fs'
import { CarReader } from '@ipld/car'
import * as cbor from '@ipld/dag-cbor'
import * as Block from 'multiformats/block'
import * as raw from 'multiformats/codecs/raw'
import { sha256 as hasher } from 'multiformats/hashes/sha2'

const car = await CarReader.fromBytes(fs.readFileSync(process.argv[2]))
const blocks = new Map()
for await (const { cid, bytes } of car.blocks()) {
  const codec = cid.code === raw.code ? raw : cbor
  // Encode the value anew, so that these libraries compute both the bytes and the CID.
  const block = await Block.encode({ value: codec.decode(bytes), codec, hasher })
  assert.equal(`${block.cid}`, `${cid}`)
  blocks.set(`${cid}`, block)
}

const [root] = await car.getRoots()
const reached = new Set([`${root}`])
for (const cid of reached) {
  assert(blocks.has(cid), `${cid} is missing`)
  for (const [, link] of blocks.get(cid).links()) reached.add(`${link}`)
}

const value = (cid) => blocks.get(`${cid}`).value
const leaves = (cid) => cid.code === raw.code ? [value(cid)] : value(cid).parts.flatMap(leaves)
const { keys } = value(value(root).run)
const models = {}
let records = 0
for (let cid of value(root).logs) {
  for (; cid !== null; cid = value(cid).previous, records++) {
    const { signature, ...signed } = value(cid)
    const x = Buffer.from(keys[signed.node], 'hex').toString('base64url')
    const key = crypto.createPublicKey({ format: 'jwk', key: { kty: 'OKP', crv: 'Ed25519', x } })
    assert(crypto.verify(null, cbor.encode(signed), key, Buffer.from(signature, 'hex')))
    const bytes = Buffer.concat(leaves(signed.model))
    models[signed.model] = crypto.createHash('sha256').update(bytes).digest('hex')
  }
}
const unreached = blocks.size - reached.size
console.log(JSON.stringify({ root: `${root}`, blocks: blocks.size, unreached, records, models }))
