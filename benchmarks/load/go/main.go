// Command production-load generates load with etcd's Go client. Build it with "go mod tidy && go build".
//
// It connects, prints {"ready":true} and waits for a line of input. It then runs the load, prints the result as JSON
// and stays connected until the next line or the end of its input. A benchmark can thus exclude the handshakes.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	callTimeout      = 15 * time.Second
	dialTimeout      = 20 * time.Second
	overtime         = 90 * time.Second // The program fails if it runs this much longer than the load.
	objectsPerWorker = 5
)

var (
	kind      = flag.String("kind", "put", "the operation: put, get, update, renew, connect or cached")
	endpoints = flag.String("endpoints", "", "comma-separated URLs; each connection uses one of them")
	clients   = flag.Int("clients", 1, "number of connections")
	each      = flag.Int("each", 1, "calls in flight on each connection")
	watchers  = flag.Int("watchers", 0, "additional connections, each of which watches all updates")
	keys      = flag.Int("keys", 5000, "number of keys that put and get choose from")
	size      = flag.Int("size", 256, "bytes in a value")
	ttl       = flag.Int64("ttl", 600, "TTL of a lease in seconds")
	rate      = flag.Float64("rate", 0, "mean operations per second in total; 0 is unlimited")
	seconds   = flag.Float64("seconds", 1, "duration of the load")
	caFile    = flag.String("ca", "", "CA certificate file; enables mutual TLS")
	certFile  = flag.String("cert", "", "client certificate file")
	keyFile   = flag.String("key", "", "client key file")

	background   = context.Background()
	objectPrefix = fmt.Sprintf("/app/objects/%d/", os.Getpid())
	letters      = make([]byte, 4<<20)
	tlsConfig    *tls.Config
	events       atomic.Int64
)

// An operation is what one worker repeats.
type operation func(context.Context) error

func report(fields map[string]any) { json.NewEncoder(os.Stdout).Encode(fields) }

func check(err error) {
	if err != nil {
		report(map[string]any{"error": err.Error()})
		os.Exit(1)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

func concurrently(count int, work func(int)) {
	var group sync.WaitGroup
	for n := 0; n < count; n++ {
		group.Add(1)
		go func(n int) { defer group.Done(); work(n) }(n)
	}
	group.Wait()
}

func randomKey() string { return fmt.Sprintf("/app/keys/%07d", rand.Intn(*keys)) }

func randomValue() string {
	start := rand.Intn(len(letters) - *size)
	return string(letters[start : start+*size])
}

func loadTLS() *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(*caFile)))
	return &tls.Config{
		RootCAs:          roots,
		Certificates:     []tls.Certificate{must(tls.LoadX509KeyPair(*certFile, *keyFile))},
		CurvePreferences: []tls.CurveID{tls.X25519, tls.CurveP256}, // Every server gets the same key exchange.
	}
}

func dial(n int) (*etcd.Client, error) {
	urls := strings.Split(*endpoints, ",")
	url := urls[n%len(urls)]
	return etcd.New(etcd.Config{Endpoints: []string{url}, TLS: tlsConfig, DialTimeout: dialTimeout, Logger: zap.NewNop()})
}

// connect returns client number n once it has completed a request.
func connect(n int) *etcd.Client {
	client := must(dial(n))
	must(client.Get(background, randomKey()))
	return client
}

// watchObjects returns a watch of all updates once it has been created.
func watchObjects(stream context.Context, client *etcd.Client) etcd.WatchChan {
	options := []etcd.OpOption{etcd.WithPrefix(), etcd.WithPrevKV(), etcd.WithCreatedNotify()}
	responses := client.Watch(stream, objectPrefix, options...)
	created := <-responses
	check(created.Err())
	return responses
}

// watch counts the events of all updates in the background.
func watch(client *etcd.Client) {
	responses := watchObjects(etcd.WithRequireLeader(background), client)
	go func() {
		for response := range responses {
			events.Add(int64(len(response.Events)))
		}
	}()
}

// update writes an object as Kubernetes does: put it if its revision is unchanged, and otherwise read it.
func update(worker int, client *etcd.Client) operation {
	revisions := map[string]int64{}
	return func(ctx context.Context) error {
		key := fmt.Sprintf("%s%d-%d", objectPrefix, worker, rand.Intn(objectsPerWorker))
		unchanged := etcd.Compare(etcd.ModRevision(key), "=", revisions[key])
		response, err := client.Txn(ctx).If(unchanged).Then(etcd.OpPut(key, randomValue())).Else(etcd.OpGet(key)).Commit()
		if err != nil {
			return err
		}
		if !response.Succeeded {
			return errors.New("a transaction conflicted although its key has one writer")
		}
		revisions[key] = response.Header.Revision
		return nil
	}
}

// renew sends keep-alives for a new lease that has one key.
func renew(client *etcd.Client) operation {
	lease := must(client.Grant(background, *ttl)).ID
	must(client.Put(background, fmt.Sprintf("/app/alive/%x", lease), "", etcd.WithLease(lease)))
	stream := must(pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(background))
	return func(context.Context) error {
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease)}); err != nil {
			return err
		}
		response, err := stream.Recv()
		if err == nil && response.TTL <= 0 {
			return errors.New("a lease has expired")
		}
		return err
	}
}

// reconnect opens a connection, reads one key and disconnects.
func reconnect(worker int) operation {
	return func(ctx context.Context) error {
		client, err := dial(worker)
		if err != nil {
			return err
		}
		defer client.Close()
		_, err = client.Get(ctx, randomKey(), etcd.WithSerializable())
		return err
	}
}

func newOperation(worker int, client *etcd.Client) operation {
	switch *kind {
	case "put":
		return func(ctx context.Context) error { _, err := client.Put(ctx, randomKey(), randomValue()); return err }
	case "get":
		return func(ctx context.Context) error { _, err := client.Get(ctx, randomKey()); return err }
	case "update":
		return update(worker, client)
	case "renew":
		return renew(client)
	case "connect":
		return reconnect(worker)
	case "cached":
		return cachedRead(client)
	}
	check(fmt.Errorf("unknown -kind %q", *kind))
	return nil
}

// repeat runs one worker until the load ends or a call fails, and returns its latencies in milliseconds.
func repeat(work operation, began time.Time, perSecond float64) (latencies []float64, err error) {
	for due := 0.0; time.Since(began).Seconds() < *seconds; {
		if perSecond > 0 {
			if due += rand.ExpFloat64() / perSecond; due > *seconds {
				break
			}
			time.Sleep(time.Until(began.Add(duration(due))))
		}
		ctx, cancel := context.WithTimeout(background, callTimeout)
		sent := time.Now()
		err = work(ctx)
		cancel()
		if err != nil {
			break
		}
		latencies = append(latencies, time.Since(sent).Seconds()*1e3)
	}
	return latencies, err
}

// run runs all workers, waits for the watchers' events and returns the result.
func run(operations []operation) map[string]any {
	var mutex sync.Mutex
	var latencies []float64
	failed, why, began := 0, "", time.Now()
	concurrently(len(operations), func(n int) {
		own, err := repeat(operations[n], began, *rate/float64(len(operations)))
		mutex.Lock()
		defer mutex.Unlock()
		latencies = append(latencies, own...)
		if err != nil {
			failed, why = failed+1, err.Error()
		}
	})
	count := len(latencies)
	expected := int64(count * *watchers)
	for deadline := time.Now().Add(callTimeout); events.Load() < expected && time.Now().Before(deadline); {
		time.Sleep(2 * time.Millisecond)
	}
	if failed == 0 && events.Load() != expected {
		failed, why = 1, fmt.Sprintf("the watchers received %d of %d events", events.Load(), expected)
	}
	elapsed := time.Since(began).Seconds()
	sort.Float64s(latencies)
	latencies = append(latencies, 0) // The percentiles of an empty run are 0.
	p50, p99 := latencies[count/2], latencies[count*99/100]
	return map[string]any{"count": count, "seconds": elapsed, "p50": p50, "p99": p99, "failed": failed, "why": why}
}

func main() {
	flag.Parse()
	time.AfterFunc(duration(*seconds)+overtime, func() { check(fmt.Errorf("still running %v after the load", overtime)) })
	for n := range letters {
		letters[n] = 'a' + byte(rand.Intn(26))
	}
	if *caFile != "" {
		tlsConfig = loadTLS()
	}
	if *kind == "cached" {
		startWriters(connect(0))
	}
	connections := make([]*etcd.Client, *clients)
	concurrently(*clients, func(n int) { connections[n] = connect(n) })
	concurrently(*watchers, func(n int) { watch(connect(n)) })
	operations := make([]operation, *clients**each)
	concurrently(len(operations), func(n int) { operations[n] = newOperation(n, connections[n%*clients]) })

	input := bufio.NewReader(os.Stdin)
	report(map[string]any{"ready": true})
	input.ReadString('\n')
	report(run(operations))
	input.ReadString('\n')
}
