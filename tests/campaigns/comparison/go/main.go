// Command bridge makes the comparison's calls with etcd's Go client and with net/http. bridge.py drives it.
//
// A message in either direction is a line of JSON, followed by Size bytes. Commands run concurrently. Each has any
// number of replies with data, and then one with Done.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"log"
	"os"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
)

type command struct {
	ID, Size, Connection, Copies, DelayMs, ValueBytes    int
	Lease                                                int64
	Operation, URL, Token, User, Password, CA, Cert, Key string
	Load                                                 string
	Endpoints                                            []string
	data                                                 []byte
}

type reply struct {
	ID, Size, Code int
	Done           bool
	Error          string
}

var output sync.Mutex

func send(head reply, data []byte) {
	head.Size = len(data)
	line, _ := json.Marshal(head)
	output.Lock()
	defer output.Unlock()
	if _, err := os.Stdout.Write(append(append(line, '\n'), data...)); err != nil {
		log.Fatal(err)
	}
}

func (c *command) reply(data []byte) { send(reply{ID: c.ID}, data) }

func (c *command) finish(err error) {
	result := status.Convert(err)
	if known, ok := err.(rpctypes.EtcdError); ok {
		result = status.New(known.Code(), known.Error())
	}
	send(reply{ID: c.ID, Done: true, Code: int(result.Code()), Error: result.Message()}, nil)
}

func main() {
	var cancels sync.Map
	input := bufio.NewReader(os.Stdin)
	for {
		line, err := input.ReadBytes('\n')
		if err != nil {
			return
		}
		c := new(command)
		if err := json.Unmarshal(line, c); err != nil {
			log.Fatal(err)
		}
		c.data = make([]byte, c.Size)
		if _, err := io.ReadFull(input, c.data); err != nil {
			return
		}
		if c.Operation == "cancel" {
			if cancel, ok := cancels.Load(c.ID); ok {
				cancel.(context.CancelFunc)()
			}
			continue
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancels.Store(c.ID, cancel)
		go func() {
			defer cancels.Delete(c.ID)
			defer cancel()
			c.finish(execute(ctx, c))
		}()
	}
}

func execute(ctx context.Context, c *command) error {
	switch c.Operation {
	case "relay":
		return relay(c)
	case "connect":
		return connect(ctx, c)
	case "session":
		return session(ctx, c)
	}
	client, ok := connections.Load(c.Connection)
	if !ok {
		return os.ErrClosed
	}
	if c.Operation == "post" {
		return post(ctx, c, client.(connection).http)
	}
	return call(ctx, c, client.(connection).etcd)
}
