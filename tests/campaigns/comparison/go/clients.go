package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

type connection struct {
	etcd *etcd.Client
	http *http.Client
}

type message interface {
	Marshal() ([]byte, error)
	Unmarshal([]byte) error
}

// connections holds each connection under the ID of the command that opened it.
var connections sync.Map

// configOf returns the configuration of etcd's client for the command's endpoints and credentials.
func configOf(ctx context.Context, c *command) (config etcd.Config, err error) {
	config = etcd.Config{Context: ctx, Endpoints: c.Endpoints, Username: c.User, Password: c.Password, Logger: zap.NewNop()}
	if c.CA != "" {
		files := transport.TLSInfo{TrustedCAFile: c.CA, CertFile: c.Cert, KeyFile: c.Key}
		config.TLS, err = files.ClientConfig()
	}
	return config, err
}

// connect keeps a client open until the command is cancelled. Without endpoints, it is only an HTTP client.
func connect(ctx context.Context, c *command) error {
	config, err := configOf(ctx, c)
	if err != nil {
		return err
	}
	pool := &http.Transport{TLSClientConfig: config.TLS.Clone(), ForceAttemptHTTP2: true, MaxIdleConnsPerHost: 100}
	defer pool.CloseIdleConnections()
	opened := connection{http: &http.Client{Transport: pool}}
	if len(c.Endpoints) > 0 {
		opened.etcd, err = etcd.New(config)
		if err != nil {
			return err
		}
		defer opened.etcd.Close()
	}
	connections.Store(c.ID, opened)
	defer connections.Delete(c.ID)
	c.reply(nil)
	<-ctx.Done()
	return nil
}

func call(ctx context.Context, c *command, client *etcd.Client) error {
	kv, leases := etcd.RetryKVClient(client), etcd.RetryLeaseClient(client)
	switch c.Operation {
	case "Range":
		return unary(ctx, c, new(pb.RangeRequest), kv.Range)
	case "Put":
		return unary(ctx, c, new(pb.PutRequest), kv.Put)
	case "DeleteRange":
		return unary(ctx, c, new(pb.DeleteRangeRequest), kv.DeleteRange)
	case "Txn":
		return unary(ctx, c, new(pb.TxnRequest), kv.Txn)
	case "Compact":
		return unary(ctx, c, new(pb.CompactionRequest), kv.Compact)
	case "LeaseGrant":
		return unary(ctx, c, new(pb.LeaseGrantRequest), leases.LeaseGrant)
	case "LeaseRevoke":
		return unary(ctx, c, new(pb.LeaseRevokeRequest), leases.LeaseRevoke)
	case "Watch":
		return watch(ctx, c, client)
	case "Lock":
		return lock(ctx, c, client)
	case "load":
		return load(ctx, c, client)
	case "poll":
		return poll(ctx, c, client)
	}
	panic("unknown operation " + c.Operation)
}

func unary[Request, Response message](
	ctx context.Context, c *command, request Request,
	method func(context.Context, Request, ...grpc.CallOption) (Response, error),
) error {
	if err := request.Unmarshal(c.data); err != nil {
		return err
	}
	response, err := method(ctx, request, grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	if err != nil {
		return err
	}
	return respond(c, response)
}

func respond(c *command, response message) error {
	data, err := response.Marshal()
	if err == nil {
		c.reply(data)
	}
	return err
}

func watch(ctx context.Context, c *command, client *etcd.Client) error {
	var request pb.WatchCreateRequest
	if err := request.Unmarshal(c.data); err != nil {
		return err
	}
	options := []etcd.OpOption{
		etcd.WithRange(string(request.RangeEnd)), etcd.WithRev(request.StartRevision), etcd.WithCreatedNotify(),
	}
	if request.PrevKv {
		options = append(options, etcd.WithPrevKV())
	}
	watcher := client.Watcher
	if client.Username != "" { // A shared stream keeps its first token, which may have expired.
		watcher = etcd.NewWatcher(client)
		defer watcher.Close()
	}
	for received := range watcher.Watch(ctx, string(request.Key), options...) {
		if received.Err() != nil && received.CompactRevision == 0 {
			return received.Err()
		}
		response := pb.WatchResponse{
			Header: &received.Header, Created: received.Created, Canceled: received.Canceled,
			CompactRevision: received.CompactRevision,
		}
		for _, event := range received.Events {
			response.Events = append(response.Events, (*mvccpb.Event)(event))
		}
		if err := respond(c, &response); err != nil {
			return err
		}
	}
	return nil
}

func lock(ctx context.Context, c *command, client *etcd.Client) error {
	session, err := concurrency.NewSession(client, concurrency.WithLease(etcd.LeaseID(c.Lease)))
	if err != nil {
		return err
	}
	defer session.Orphan()
	if err = concurrency.NewMutex(session, string(c.data)).Lock(ctx); err == nil {
		c.reply(nil)
	}
	return err
}

// poll keeps Copies serializable reads of a key in flight until one fails.
func poll(ctx context.Context, c *command, client *etcd.Client) error {
	failures := make(chan error, c.Copies)
	for n := 0; n < c.Copies; n++ {
		go func() {
			var err error
			for err == nil {
				_, err = client.Get(ctx, string(c.data), etcd.WithSerializable())
			}
			failures <- err
		}()
	}
	return <-failures
}

// post sends a JSON request, and replies with each line of the response.
func post(ctx context.Context, c *command, client *http.Client) error {
	request, err := http.NewRequestWithContext(ctx, "POST", c.URL, bytes.NewReader(c.data))
	if err != nil {
		return err
	}
	if c.Token != "" {
		request.Header.Set("Authorization", c.Token)
	}
	response, err := client.Do(request)
	if err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(response.Body)
		return fmt.Errorf("status %d: %s", response.StatusCode, text)
	}
	for body := bufio.NewReader(response.Body); err == nil; {
		var line []byte
		if line, err = body.ReadBytes('\n'); err != nil && err != io.EOF {
			return status.Error(codes.Unavailable, err.Error())
		}
		if len(line) > 0 {
			c.reply(line)
		}
	}
	return nil
}
