// A worker for quorate's job queue. Its example job prints the file that the message names.
//
// Usage: worker TOPIC, with the members in QUORATE_ENDPOINTS. README.md explains the build.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	pb "example.com/worker/quorate/quoratepb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const (
	waitMs         = 2000    // An idle worker notices a signal within this time.
	ackWithinMs    = 30_000  // The visibility timeout.
	retryDelayMs   = 300_000 // The time before a failed job is delivered again.
	extendInterval = 3 * time.Second
)

func main() {
	endpoints := os.Getenv("QUORATE_ENDPOINTS")
	if len(os.Args) != 2 || endpoints == "" {
		log.Fatal("usage: QUORATE_ENDPOINTS=HOST:PORT,... worker TOPIC")
	}
	client, err := clientv3.NewFromURLs(strings.Split(endpoints, ","))
	if err != nil {
		log.Fatal(err)
	}
	queue, topic := pb.NewQueueClient(client.ActiveConnection()), os.Args[1]
	stop, reset := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(stop, reset) // A second signal ends the process.

	take := &pb.TakeWaitRequest{Topic: topic, WaitMs: waitMs, AckWithinMs: ackWithinMs}
	for stop.Err() == nil {
		for _, job := range call(queue.TakeWait, take).GetMessages() {
			run(queue, topic, job)
		}
	}
}

// run extends the delivery of a job while the job runs, and then reports its result.
func run(queue pb.QueueClient, topic string, job *pb.Message) {
	held, done := []uint64{job.Delivery}, make(chan error)
	go func() { done <- handle(job.Body) }()

	extend := &pb.ExtendRequest{Topic: topic, Deliveries: held, AckWithinMs: ackWithinMs}
	for {
		select {
		case <-time.After(extendInterval):
			call(queue.Extend, extend)
		case err := <-done:
			if err == nil {
				call(queue.Ack, &pb.AckRequest{Topic: topic, Deliveries: held})
			} else {
				call(queue.Nack, &pb.NackRequest{
					Topic: topic, Deliveries: held, Error: err.Error(), DelayMs: retryDelayMs,
				})
			}
			return
		}
	}
}

// call returns nil after ten failed attempts. etcd's client uses the members in turn.
func call[In, Out any](
	method func(context.Context, In, ...grpc.CallOption) (*Out, error), request In,
) *Out {
	for range 10 {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		response, err := method(ctx, request)
		cancel()
		if err == nil {
			return response
		}
		log.Print(err)
		time.Sleep(500 * time.Millisecond)
	}
	return nil
}

// handle does the work of one job. Replace it with your own.
func handle(message []byte) error {
	content, err := os.ReadFile(string(message))
	if err == nil {
		_, err = os.Stdout.Write(content)
	}
	return err
}
