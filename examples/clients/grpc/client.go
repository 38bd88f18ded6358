// Client calls a gRPC method at the address in its argument, and retries it with the same key.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: client HOST:PORT")
	}

	conn, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()

	ctx := metadata.AppendToOutgoingContext(context.Background(), "idempotency-key", rand.Text())
	for range 2 { // the second call simulates a retry
		var header metadata.MD
		paid := new(wrapperspb.StringValue)
		err := pay(ctx, conn, wrapperspb.String("tea"), paid, grpc.Header(&header))
		fmt.Println(paid.GetValue(), err, header.Get("x-idempotent-replay"))
	}
}

// pay calls the method and retries transient failures. Every attempt uses the key in ctx.
func pay(ctx context.Context, conn *grpc.ClientConn, in, out any, opts ...grpc.CallOption) (err error) {
	for attempt := range 5 {
		call, cancel := context.WithTimeout(ctx, 15*time.Second)
		err = conn.Invoke(call, "/shop.Till/Pay", in, out, opts...)
		cancel()
		if code := status.Code(err); ctx.Err() != nil || code != codes.Unavailable && code != codes.DeadlineExceeded {
			break
		}
		time.Sleep(time.Second << attempt)
	}
	return err
}
