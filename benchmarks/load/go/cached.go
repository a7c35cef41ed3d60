// A consistent read from a watch cache, as Kubernetes plans it in KEP-6404.

package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

const (
	// Writes follow the reads and not the clock, so that a read costs each server the same share of a write.
	readsPerWrite = 10
	writers       = 3
	// A member may drop a progress request. Kubernetes repeats it after this time.
	progressRetry = 100 * time.Millisecond
)

var (
	cachedReads atomic.Int64
	dueWrites   = make(chan struct{})
)

// startWriters updates an object in the background for each item of dueWrites.
func startWriters(client *etcd.Client) {
	for worker := 0; worker < writers; worker++ {
		go func(write operation) {
			for range dueWrites {
				check(write(background))
			}
		}(update(worker, client))
	}
}

// followProgress watches all updates, and returns a channel with the revision of the latest progress response. The
// program fails if an event arrives after a progress response that covers it.
func followProgress(stream context.Context, client *etcd.Client) <-chan int64 {
	responses := watchObjects(stream, client)
	latest := make(chan int64, 1)
	go func() {
		var reached int64
		for response := range responses {
			check(response.Err())
			for _, event := range response.Events {
				if event.Kv.ModRevision <= reached {
					check(fmt.Errorf("progress to revision %d overtook the event of %d", reached, event.Kv.ModRevision))
				}
			}
			if response.IsProgressNotify() {
				reached = response.Header.Revision
				select {
				case <-latest:
				default:
				}
				latest <- reached
			}
		}
	}()
	return latest
}

// cachedRead reads the revision linearizably, and requests progress until a response reaches that revision.
func cachedRead(client *etcd.Client) operation {
	stream := etcd.WithRequireLeader(background) // The client chooses the stream by the context's metadata.
	progress := followProgress(stream, client)
	return func(ctx context.Context) error {
		if cachedReads.Add(1)%readsPerWrite == 0 {
			dueWrites <- struct{}{}
		}
		response, err := client.Get(ctx, objectPrefix, etcd.WithLimit(1))
		if err != nil {
			return err
		}
		select {
		case <-progress: // It answers a repeated request of an earlier read.
		default:
		}
		for {
			if err := client.RequestProgress(stream); err != nil {
				return err
			}
			select {
			case reached := <-progress:
				if reached >= response.Header.Revision {
					return nil
				}
			case <-time.After(progressRetry):
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
}
