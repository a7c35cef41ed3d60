// This program uses etcd's Go client with dualmode. It writes and deletes keys under example/.
//
//	go mod tidy
//	go run . 127.0.0.1:2379    # list all voters
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	// Share one client among all goroutines. New can succeed although no member is reachable.
	cli, err := clientv3.New(clientv3.Config{
		Endpoints:            os.Args[1:],
		DialTimeout:          5 * time.Second,
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
	})
	check(err)
	defer cli.Close()

	steps := []func(context.Context, *clientv3.Client){putAndGet, createIfMissing, watch, register, lock, lead, cleanUp}
	for _, step := range steps {
		// Without a deadline, a call blocks for as long as no member is reachable.
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		step(ctx, cli)
		cancel()
	}
}

func putAndGet(ctx context.Context, cli *clientv3.Client) {
	_, err := cli.Put(ctx, "example/colour", "red")
	check(err)
	got, err := cli.Get(ctx, "example/colour")
	check(err)
	for _, found := range got.Kvs { // A missing key gives an empty list, not an error.
		fmt.Printf("read %s\n", found.Value)
	}
}

// createIfMissing writes conditionally. For a compare-and-swap, compare ModRevision with the one that you read.
func createIfMissing(ctx context.Context, cli *clientv3.Client) {
	txn, err := cli.Txn(ctx).
		If(clientv3.Compare(clientv3.CreateRevision("example/owner"), "=", 0)).
		Then(clientv3.OpPut("example/owner", "me")).
		Else(clientv3.OpGet("example/owner")).
		Commit()
	check(err)
	if txn.Succeeded {
		fmt.Println("created the owner")
	} else {
		fmt.Printf("already owned by %s\n", txn.Responses[0].GetResponseRange().Kvs[0].Value)
	}
}

// watch continues from a read, so it also reports a change that happens before the watch starts.
func watch(ctx context.Context, cli *clientv3.Client) {
	current, err := cli.Get(ctx, "example/", clientv3.WithPrefix())
	check(err)
	_, err = cli.Put(ctx, "example/colour", "blue")
	check(err)

	watchCtx, stop := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer stop()
	changes := cli.Watch(watchCtx, "example/", clientv3.WithPrefix(), clientv3.WithRev(current.Header.Revision+1))
	for response := range changes {
		check(response.Err())
		for _, event := range response.Events {
			fmt.Printf("%s %s %s\n", event.Type, event.Kv.Key, event.Kv.Value)
		}
		return // A real program stays in the loop, and reads and watches again when the channel closes.
	}
}

// register writes a key that expires 30 s after its last renewal.
func register(ctx context.Context, cli *clientv3.Client) {
	lease, err := cli.Grant(ctx, 30)
	check(err)
	_, err = cli.Put(ctx, "example/workers/a", "up", clientv3.WithLease(lease.ID))
	check(err)
	renewals, err := cli.KeepAlive(context.Background(), lease.ID) // A deadline would stop the renewal.
	check(err)
	go func() {
		// The channel closes when the lease has expired, or no response has arrived for a TTL. It stays open if only
		// the key is deleted, so watch the key for that.
		for range renewals { // Otherwise the client logs "lease keepalive response queue is full".
		}
		log.Print("renewal has stopped; to stay registered, grant a new lease and put the key again")
	}()
	fmt.Println("registered")
}

func lock(ctx context.Context, cli *clientv3.Client) {
	session, err := concurrency.NewSession(cli, concurrency.WithTTL(30))
	check(err)
	defer session.Close() // This revokes the lease.

	mutex := concurrency.NewMutex(session, "example/locks/report")
	check(mutex.Lock(ctx)) // This waits until ctx ends. TryLock returns ErrLocked instead.
	written, err := cli.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut("example/report", "done")).Commit()
	check(err)
	fmt.Println("wrote under the lock:", written.Succeeded) // false if the lock was lost
	check(mutex.Unlock(ctx))
}

func lead(ctx context.Context, cli *clientv3.Client) {
	session, err := concurrency.NewSession(cli, concurrency.WithTTL(30))
	check(err)
	defer session.Close()

	election := concurrency.NewElection(session, "example/leaders/scheduler")
	check(election.Campaign(ctx, "worker-1")) // This returns when the candidate leads.
	select {
	case <-session.Done():
		fmt.Println("lost the leadership")
	case <-time.After(100 * time.Millisecond): // The leader's work is done.
		check(election.Resign(ctx))
		fmt.Println("resigned")
	}
}

func cleanUp(ctx context.Context, cli *clientv3.Client) {
	deleted, err := cli.Delete(ctx, "example/", clientv3.WithPrefix())
	check(err)
	fmt.Println("deleted", deleted.Deleted, "keys")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
