// A grpc-go server with default settings for the downloads of tests/support/transfers.py. It prints its address.
package main

import (
	"fmt"
	"log"
	"net"

	"google.golang.org/grpc"
)

type rawCodec struct{}

func (rawCodec) Name() string                        { return "proto" }
func (rawCodec) Marshal(message any) ([]byte, error) { return message.([]byte), nil }
func (rawCodec) Unmarshal(data []byte, message any) error {
	*message.(*string) = string(data)
	return nil
}

// download sends the size that the request names, in one message unless the size of a piece follows it.
func download(_ any, stream grpc.ServerStream) error {
	var request string
	if err := stream.RecvMsg(&request); err != nil {
		return err
	}
	var size, piece int
	if count, _ := fmt.Sscan(request, &size, &piece); count < 2 {
		return stream.SendMsg(make([]byte, size))
	}
	for range size / piece {
		if err := stream.SendMsg(make([]byte, piece)); err != nil {
			return err
		}
	}
	return nil
}

func main() {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(listener.Addr())
	log.Fatal(grpc.NewServer(grpc.ForceServerCodec(rawCodec{}), grpc.UnknownServiceHandler(download)).Serve(listener))
}
