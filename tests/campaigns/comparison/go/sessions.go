package main

import (
	"context"
	"fmt"
	"path"

	etcd "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const sessionTTLSeconds = 10

// reportingStream reports the end of a stream, which etcd's client hides by opening another.
type reportingStream struct {
	grpc.ClientStream
	report func(error)
}

func (s reportingStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err != nil {
		s.report(err)
	}
	return err
}

// session keeps a lease alive and watches a key with a client of its own. Each reply is a word and its detail.
func session(ctx context.Context, c *command) error {
	report := func(word string, detail any) { c.reply(fmt.Append(nil, word, " ", detail)) }
	config, err := configOf(ctx, c)
	if err != nil {
		return err
	}
	config.DialOptions = []grpc.DialOption{grpc.WithChainStreamInterceptor(func(
		ctx context.Context, description *grpc.StreamDesc, connection *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		stream, err := open(ctx, description, connection, method, options...)
		return reportingStream{stream, func(err error) { report("ended", fmt.Sprint(path.Base(method), ": ", err)) }}, err
	})}
	client, err := etcd.New(config)
	if err != nil {
		return err
	}
	defer client.Close()
	lease, err := client.Grant(ctx, sessionTTLSeconds)
	if err != nil {
		return err
	}
	renewals, err := client.KeepAlive(ctx, lease.ID)
	if err != nil {
		return err
	}
	responses := client.Watch(etcd.WithRequireLeader(ctx), string(c.data), etcd.WithRev(lease.Revision))
	go func() {
		for range renewals {
			report("renewed", "")
		}
		report("lost", "")
	}()
	for response := range responses {
		err = response.Err()
		for _, event := range response.Events {
			report("version", event.Kv.Version)
		}
	}
	report("closed", err)
	<-ctx.Done()
	return nil
}
