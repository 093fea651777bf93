package compat

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	electionpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// acquirer blocks until a session owns a name. It returns the owner's key and a release function.
type acquirer func(context.Context, *concurrency.Session) (string, func(context.Context) error, error)

const contendedName = "contended"

func mutexRecipe(ctx context.Context, s *concurrency.Session) (string, func(context.Context) error, error) {
	mutex := concurrency.NewMutex(s, contendedName)
	err := mutex.Lock(ctx)
	return mutex.Key(), mutex.Unlock, err
}

func lockService(ctx context.Context, s *concurrency.Session) (string, func(context.Context) error, error) {
	service := lockpb.NewLockClient(s.Client().ActiveConnection())
	response, err := service.Lock(ctx,
		&lockpb.LockRequest{Name: []byte(contendedName), Lease: int64(s.Lease())})
	return string(response.GetKey()), func(ctx context.Context) error {
		_, err := service.Unlock(ctx, &lockpb.UnlockRequest{Key: response.Key})
		return err
	}, err
}

func electionRecipe(ctx context.Context, s *concurrency.Session) (string, func(context.Context) error, error) {
	election := concurrency.NewElection(s, contendedName)
	err := election.Campaign(ctx, "")
	return election.Key(), election.Resign, err
}

func electionService(ctx context.Context, s *concurrency.Session) (string, func(context.Context) error, error) {
	service := electionpb.NewElectionClient(s.Client().ActiveConnection())
	response, err := service.Campaign(ctx,
		&electionpb.CampaignRequest{Name: []byte(contendedName), Lease: int64(s.Lease())})
	return string(response.GetLeader().GetKey()), func(ctx context.Context) error {
		_, err := service.Resign(ctx, &electionpb.ResignRequest{Leader: response.Leader})
		return err
	}, err
}

// session returns a session whose lease does not expire during the test.
func (c *cluster) session(ctx context.Context) (*concurrency.Session, error) {
	lease, err := c.client.Grant(ctx, longTTL)
	if err != nil {
		return nil, err
	}
	return concurrency.NewSession(c.client, concurrency.WithLease(lease.ID))
}

// checkExclusion runs a worker for each acquirer. Owners must not overlap, and their fencing tokens
// must increase.
func checkExclusion(c *cluster, acquirers ...acquirer) {
	var owners, lastToken atomic.Int64
	criticalSection := func(key string) error {
		defer owners.Add(-1)
		if owners.Add(1) != 1 {
			return fmt.Errorf("%s is a second owner", key)
		}
		response, err := c.try(c.client, clientv3.OpGet(contendedName, clientv3.WithFirstCreate()...))
		if err != nil {
			return err
		}
		oldest := response.Get().Kvs
		if len(oldest) != 1 || string(oldest[0].Key) != key {
			return fmt.Errorf("%s is the owner, but the oldest key is %v", key, oldest)
		}
		token := oldest[0].CreateRevision
		if previous := lastToken.Swap(token); previous >= token {
			return fmt.Errorf("the fencing token %d follows %d", token, previous)
		}
		return nil
	}
	sessions := make([]*concurrency.Session, len(acquirers))
	c.whileLeadersFail(len(acquirers), func(worker int) (err error) {
		if sessions[worker] == nil {
			if sessions[worker], err = retry(c, c.session); err != nil {
				return err
			}
		}
		// The wait has no timeout of its own, so a lost wake-up fails the test.
		key, release, err := acquirers[worker](c.ctx, sessions[worker])
		if err == nil {
			err = criticalSection(key)
		}
		if err == nil {
			ctx, cancel := context.WithTimeout(c.ctx, attemptTimeout)
			defer cancel()
			err = release(ctx)
		}
		if isTransient(err) {
			// The failed request may still take effect. After the revocation it is harmless.
			if err := c.revoke(sessions[worker].Lease()); err != nil {
				return err
			}
			sessions[worker] = nil
		}
		return err
	})
	equal(c, "remaining keys", c.get(contendedName, clientv3.WithPrefix()).Count, 0)
}

func TestLockHasOneOwner(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		checkExclusion(c, mutexRecipe, mutexRecipe, lockService, lockService)
	})
}

func TestElectionHasOneLeader(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		checkExclusion(c, electionRecipe, electionRecipe, electionService, electionService)
	})
}

func TestMutexFencesExpiredOwner(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		session, err := concurrency.NewSession(c.client, concurrency.WithLease(c.grant(5)))
		c.check(err)
		first := concurrency.NewMutex(session, "lock")
		second := concurrency.NewMutex(must(c, c.session), "lock")
		canWrite := func(mutex *concurrency.Mutex) bool {
			return must(c, func(ctx context.Context) (*clientv3.TxnResponse, error) {
				return c.client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut("data", "")).Commit()
			}).Succeeded
		}
		must(c, func(ctx context.Context) (any, error) { return nil, first.Lock(ctx) })
		_, err = retry(c, func(ctx context.Context) (any, error) { return nil, second.TryLock(ctx) })
		equal(c, "TryLock", err, concurrency.ErrLocked)
		equal(c, "the owner can write", canWrite(first), true)

		session.Orphan()
		c.failOver()
		must(c, func(context.Context) (any, error) { return nil, second.Lock(c.ctx) })
		equal(c, "the expired owner can write", canWrite(first), false)
		equal(c, "the new owner can write", canWrite(second), true)
	})
}

func TestElectionIsObserved(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		name := []byte("election")
		// The service's stream does not resume, so it connects to a member that survives.
		victim, survivor := c.leader(), c.members[0]
		if survivor == victim {
			survivor = c.members[1]
		}
		service := electionpb.NewElectionClient(survivor.client.ActiveConnection())
		leader := func(ctx context.Context) (*electionpb.LeaderResponse, error) {
			return service.Leader(ctx, &electionpb.LeaderRequest{Name: name})
		}
		campaign := &electionpb.CampaignRequest{Name: name, Lease: int64(c.grant(longTTL)), Value: []byte("a")}
		key := must(c, func(ctx context.Context) (*electionpb.CampaignResponse, error) {
			return service.Campaign(ctx, campaign)
		}).Leader
		proclaim := func(ctx context.Context) (any, error) {
			return service.Proclaim(ctx, &electionpb.ProclaimRequest{Leader: key, Value: []byte("b")})
		}

		recipe := concurrency.NewElection(must(c, c.session), string(name))
		observations := recipe.Observe(c.ctx)
		stream, err := service.Observe(c.ctx, &electionpb.LeaderRequest{Name: name})
		c.check(err)
		// A retried proclamation may repeat the previous value.
		expectChange := func(previous, want string) {
			t.Helper()
			byRecipe, byService := previous, previous
			for byRecipe == previous {
				byRecipe = string(receive(c, observations).Kvs[0].Value)
			}
			for byService == previous {
				response, err := stream.Recv()
				c.check(err)
				byService = string(response.Kv.GetValue())
			}
			equal(c, "Observe of the recipe", byRecipe, want)
			equal(c, "Observe of the service", byService, want)
			equal(c, "Leader of the recipe", string(must(c, recipe.Leader).Kvs[0].Value), want)
			equal(c, "Leader of the service", string(must(c, leader).Kv.GetValue()), want)
		}
		expectChange("", "a")

		awaitVictory := c.background(func() error {
			_, err := retry(c, func(context.Context) (any, error) { return nil, recipe.Campaign(c.ctx, "c") })
			return err
		})
		c.events(c.watch(c.client, "election/", clientv3.WithPrefix(), clientv3.WithRev(key.Rev+1)), 1)
		c.kill(victim)
		c.leader()
		must(c, proclaim)
		expectChange("a", "b")

		must(c, func(ctx context.Context) (any, error) {
			return service.Resign(ctx, &electionpb.ResignRequest{Leader: key})
		})
		awaitVictory()
		expectChange("b", "c")
		_, err = retry(c, proclaim)
		equal(c, "Proclaim after Resign", status.Convert(err).Message(), "election: not leader")
	})
}

func TestSTMPreservesTotal(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		const accounts, workers = 5, 4
		account := func(i int) string { return fmt.Sprint("account/", i%accounts) }
		read := func(stm concurrency.STM, key string) int {
			// A missing key counts as zero.
			number, _ := strconv.Atoi(stm.Get(key))
			return number
		}
		transfer := func(stm concurrency.STM) error {
			from, amount := rand.IntN(accounts), 1+rand.IntN(100)
			changes := map[string]int{account(from): -amount, account(from + 1): amount, "transfers": 1}
			for key, change := range changes {
				stm.Put(key, strconv.Itoa(read(stm, key)+change))
			}
			return nil
		}
		audit := func(stm concurrency.STM) error {
			total := 0
			for i := range accounts {
				total += read(stm, account(i))
			}
			if total != 0 {
				return fmt.Errorf("the balances add up to %d instead of 0", total)
			}
			return nil
		}
		var attempted, acknowledged atomic.Int64
		c.whileLeadersFail(workers, func(int) error {
			ctx, cancel := context.WithTimeout(c.ctx, attemptTimeout)
			defer cancel()
			attempted.Add(1)
			_, err := concurrency.NewSTM(c.client, transfer, concurrency.WithAbortContext(ctx))
			if err == nil {
				acknowledged.Add(1)
				_, err = concurrency.NewSTM(c.client, audit, concurrency.WithAbortContext(ctx))
			}
			if errors.Is(err, rpctypes.ErrFutureRev) {
				// STM sends serializable reads at a fixed revision, which a member may not have yet.
				return status.Error(codes.Unavailable, err.Error())
			}
			return err
		})
		applied, err := strconv.ParseInt(string(c.get("transfers").Kvs[0].Value), 10, 64)
		c.check(err)
		if applied < acknowledged.Load() || applied > attempted.Load() {
			t.Fatalf("transfers: got %d, want %d to %d", applied, acknowledged.Load(), attempted.Load())
		}
	})
}
