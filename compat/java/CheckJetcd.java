import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** Checks the Java client jetcd while leaders fail. See checkClient in ../go for the protocol. */
public class CheckJetcd {
    static final long TTL = 9, LONG_TTL = 600, TIMEOUT = 30;
    static Client client;
    static KV kv;

    public static void main(String[] arguments) {
        // The threads of jetcd would keep the process alive.
        try {
            check(List.of(arguments[0].split(",")));
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    static void check(List<String> addresses) throws Exception {
        var urls = addresses.stream().map(address -> "http://" + address).toArray(String[]::new);
        client = Client.builder().endpoints(urls).build();
        kv = client.getKVClient();
        var locks = client.getLockClient();
        var elections = client.getElectionClient();
        var lock = await(locks.lock(bytes("lock"), grant(LONG_TTL))).getKey();
        var first = await(elections.campaign(bytes("election"), grant(LONG_TTL), bytes("first")));
        long lease = putWithLease("lease/kept");
        client.getLeaseClient().keepAlive(lease, Observers.observer(response -> {}));

        failOverEveryMember(addresses);

        var waiter = locks.lock(bytes("lock"), grant(LONG_TTL));
        var second = elections.campaign(bytes("election"), grant(LONG_TTL), bytes("second"));
        checkLease(lease);
        equal(waiter.isDone(), false);
        await(locks.unlock(lock));
        equal(await(waiter).getKey(), get("lock/").get(0).getKey());
        equal(second.isDone(), false);
        await(elections.proclaim(first.getLeader(), bytes("again")));
        equal(await(elections.leader(bytes("election"))).getKv().getValue(), bytes("again"));
        await(elections.resign(first.getLeader()));
        await(second);
        equal(await(elections.leader(bytes("election"))).getKv().getValue(), bytes("second"));
    }

    /** Checks keys, transactions and one watch, which jetcd resumes by itself. */
    static void failOverEveryMember(List<String> addresses) throws Exception {
        var replies = new Scanner(System.in);
        var events = watch("counter");
        long version = 0;
        for (var address : addresses) {
            await(kv.put(bytes("key"), bytes("old")));
            System.out.println("fail over " + address);
            for (long last = replies.nextLong(); version < last; ) {
                equal(next(events).getKeyValue().getVersion(), ++version);
            }
            equal(replace("old", "new"), true);
            equal(replace("old", "wrong"), false);
            equal(get("key").get(0).getValue(), bytes("new"));
            equal(await(kv.delete(bytes("key"))).getDeleted(), 1L);
        }
    }

    /** Checks that the renewed lease outlives a younger lease with the same TTL. */
    static void checkLease(long lease) throws Exception {
        var events = watch("lease/");
        putWithLease("lease/idle");
        for (var want : List.of("PUT lease/kept", "PUT lease/idle", "DELETE lease/idle")) {
            var event = next(events);
            equal(event.getEventType() + " " + event.getKeyValue().getKey(), want);
        }
        equal(get("lease/").size(), 1);
        await(client.getLeaseClient().revoke(lease));
        equal(get("lease/").size(), 0);
    }

    static boolean replace(String expected, String value) throws Exception {
        var condition = new Cmp(bytes("key"), Cmp.Op.EQUAL, CmpTarget.value(bytes(expected)));
        var put = Op.put(bytes("key"), bytes(value), PutOption.DEFAULT);
        return await(kv.txn().If(condition).Then(put).commit()).isSucceeded();
    }

    static List<KeyValue> get(String prefix) throws Exception {
        return await(kv.get(bytes(prefix), GetOption.builder().isPrefix(true).build())).getKvs();
    }

    static long grant(long ttl) throws Exception {
        return await(client.getLeaseClient().grant(ttl)).getID();
    }

    static long putWithLease(String key) throws Exception {
        long lease = grant(TTL);
        await(kv.put(bytes(key), bytes("value"), PutOption.builder().withLeaseId(lease).build()));
        return lease;
    }

    static BlockingQueue<WatchEvent> watch(String prefix) {
        var events = new LinkedBlockingQueue<WatchEvent>();
        var option = WatchOption.builder().isPrefix(true).withRevision(1).build();
        client.getWatchClient().watch(
            bytes(prefix), option, response -> events.addAll(response.getEvents()),
            (Throwable error) -> System.err.println("watch: " + error));
        return events;
    }

    static WatchEvent next(BlockingQueue<WatchEvent> events) throws Exception {
        var event = events.poll(TIMEOUT, TimeUnit.SECONDS);
        if (event == null) {
            throw new AssertionError("no further event arrived");
        }
        return event;
    }

    static <T> T await(Future<T> future) throws Exception {
        return future.get(TIMEOUT, TimeUnit.SECONDS);
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    static void equal(Object got, Object want) {
        if (!got.equals(want)) {
            throw new AssertionError("got " + got + ", want " + want);
        }
    }
}
