// Checks the Node.js client etcd3 while leaders fail. See checkClient in ../go for the protocol.

const assert = require('node:assert/strict');
const { on, once } = require('node:events');
const readline = require('node:readline');
const { Etcd3, EtcdLockFailedError } = require('etcd3');

const TTL = 9;
const LONG_TTL = 600;
const addresses = process.argv[2].split(',');
const client = new Etcd3({ hosts: addresses, grpcOptions: { 'grpc.enable_http_proxy': 0 } });

/** Returns the first argument of the next event. */
async function next(events) {
  return (await events.next()).value[0];
}

async function replace(expected, value) {
  const txn = client.if('key', 'Value', '==', expected).then(client.put('key').value(value));
  return (await txn.commit()).succeeded;
}

/** Checks keys, transactions and one watch, which etcd3 resumes by itself. */
async function failOverEveryMember() {
  const replies = on(readline.createInterface({ input: process.stdin }), 'line');
  const events = on(await client.watch().key('counter').create(), 'put');
  let version = 0;
  for (const address of addresses) {
    await client.put('key').value('old');
    console.log(`fail over ${address}`);
    for (const last = Number(await next(replies)); version < last; ) {
      assert.equal(Number((await next(events)).version), ++version);
    }
    assert.equal(await replace('old', 'new'), true);
    assert.equal(await replace('old', 'wrong'), false);
    assert.equal(await client.get('key'), 'new');
    assert.equal((await client.delete().key('key')).deleted, '1');
  }
}

/** Checks that the renewed lease outlives a younger lease with the same TTL. */
async function checkLease(lease) {
  const deletions = on(await client.watch().prefix('lease/').create(), 'delete');
  await client.lease(TTL, { autoKeepAlive: false }).put('lease/idle').value('value');
  assert.equal(String((await next(deletions)).key), 'lease/idle');
  assert.deepEqual(await client.getAll().prefix('lease/').keys(), ['lease/kept']);
  await lease.revoke();
  assert.equal(String((await next(deletions)).key), 'lease/kept');
}

async function main() {
  const lock = await client.lock('lock').ttl(LONG_TTL).acquire();
  const election = client.election('election', LONG_TTL);
  const first = await election.campaign('first').wait();
  const lease = client.lease(TTL).on('lost', assert.ifError);
  await lease.put('lease/kept').value('value');

  await failOverEveryMember();

  let isElected = false;
  const second = election.campaign('second').on('elected', () => (isElected = true));
  await checkLease(lease);
  await assert.rejects(client.lock('lock').acquire(), EtcdLockFailedError);
  await lock.release();
  await client.lock('lock').acquire();
  assert.equal(isElected, false);
  await first.proclaim('again');
  assert.equal(await election.leader(), 'again');
  await Promise.all([once(second, 'elected'), first.resign()]);
  assert.equal(await election.leader(), 'second');
}

// Node.js also exits if nothing can wake main, which must not count as a success.
process.exitCode = 1;
main().then(() => process.exit(0));
