// Command clientv3 runs one recipe of etcd's Go client against a cluster, with several clients for each endpoint.
//
// Usage: clientv3 stm|mutex|election ENDPOINT...
//
// Each recipe increments a counter, which is printed at the end. It equals the number of increments only if the
// recipe kept the clients apart.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	clientsPerEndpoint = 2
	rounds             = 10
)

var recipes = map[string]func(context.Context, *concurrency.Session, string){
	"stm":      stm,
	"mutex":    mutex,
	"election": election,
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func next(value string) string {
	number, _ := strconv.Atoi(value) // a missing key is 0
	return strconv.Itoa(number + 1)
}

func read(ctx context.Context, client *clientv3.Client, key string) string {
	for _, pair := range must(client.Get(ctx, key)).Kvs {
		return string(pair.Value)
	}
	return ""
}

// increment loses updates unless the caller excludes the other clients.
func increment(ctx context.Context, client *clientv3.Client, key string) {
	must(client.Put(ctx, key, next(read(ctx, client, key))))
}

// stm reads two keys: the second read is serializable, at the revision of the first.
func stm(ctx context.Context, session *concurrency.Session, key string) {
	must(concurrency.NewSTM(session.Client(), func(tx concurrency.STM) error {
		value, twin := tx.Get(key), tx.Get(key+"-twin")
		if value != twin {
			return fmt.Errorf("one snapshot has the values %q and %q", value, twin)
		}
		tx.Put(key, next(value))
		tx.Put(key+"-twin", next(twin))
		return nil
	}, concurrency.WithAbortContext(ctx)))
}

func mutex(ctx context.Context, session *concurrency.Session, key string) {
	lock := concurrency.NewMutex(session, key+"-lock")
	check(lock.Lock(ctx))
	increment(ctx, session.Client(), key)
	check(lock.Unlock(ctx))
}

func election(ctx context.Context, session *concurrency.Session, key string) {
	office, name := concurrency.NewElection(session, key+"-leader"), fmt.Sprint(session.Lease())
	check(office.Campaign(ctx, name))
	if leader := string(must(office.Leader(ctx)).Kvs[0].Value); leader != name {
		log.Fatalf("%s won the election, but the leader is %s", name, leader)
	}
	increment(ctx, session.Client(), key)
	check(office.Resign(ctx))
}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 3 || recipes[os.Args[1]] == nil {
		log.Fatal("usage: clientv3 stm|mutex|election ENDPOINT...")
	}
	name, endpoints := os.Args[1], os.Args[2:]
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	connect := func(endpoint string) *clientv3.Client {
		return must(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Context: ctx}))
	}
	var clients sync.WaitGroup
	for index := range clientsPerEndpoint * len(endpoints) {
		clients.Add(1)
		go func() {
			defer clients.Done()
			session := must(concurrency.NewSession(connect(endpoints[index%len(endpoints)])))
			for range rounds {
				recipes[name](ctx, session, name)
			}
			check(session.Close())
		}()
	}
	clients.Wait()
	fmt.Printf("%s of %d\n", read(ctx, connect(endpoints[0]), name), rounds*clientsPerEndpoint*len(endpoints))
}
