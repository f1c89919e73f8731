// Command pstest serves Google's fake of Pub/Sub at the address in its argument. It keeps everything in memory.
//
// The fake speaks only gRPC, and Google's Rust client manages topics and subscriptions over REST, so this program translates those calls on
// the same port. It also adds two of Pub/Sub's size limits, its longest retention, a project's number and, for resources with certain
// names, missing permissions, and it logs each change of an acknowledgement deadline.
package main

import (
	"context"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	pb "cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"cloud.google.com/go/pubsub/v2/pstest"
	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"
)

const (
	maxRequestBytes   = 10_000_000
	maxAttributeBytes = 1024
	maxRetention      = 31 * 24 * time.Hour
)

var errDenied = status.Error(codes.PermissionDenied, "User not authorized to perform this action.")

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: pstest HOST:PORT")
	}
	// The fake's own listener stays unused.
	fake := service{&pstest.NewServerWithAddress("127.0.0.1:0").GServer, new(sync.Map)}
	rpc := grpc.NewServer(grpc.MaxRecvMsgSize(2 * maxRequestBytes))
	pb.RegisterPublisherServer(rpc, fake)
	pb.RegisterSubscriberServer(rpc, fake)

	routes := http.NewServeMux()
	routes.Handle("POST /", rpc)
	const topic, subscription = "/v1/projects/{project}/topics/{id}", "/v1/projects/{project}/subscriptions/{id}"
	routes.Handle("PUT "+topic, rest(fake.CreateTopic, "name"))
	routes.Handle("GET "+topic+"/subscriptions", rest(fake.ListTopicSubscriptions, "topic"))
	routes.Handle("PUT "+subscription, rest(fake.CreateSubscription, "name"))
	routes.Handle("GET "+subscription, rest(fake.GetSubscription, "subscription"))
	routes.Handle("DELETE "+subscription, rest(fake.DeleteSubscription, "subscription"))

	server := http.Server{Addr: os.Args[1], Handler: routes, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	log.Fatal(server.ListenAndServe())
}

// rest serves a call over REST. The path names the resource, which goes into this field of the request. Nobody may read the settings of a
// resource whose name ends in "-hidden". The project "shop" has the number 1234.
func rest[Request, Response proto.Message](
	call func(context.Context, Request) (Response, error), field protoreflect.Name,
) http.HandlerFunc {
	serve := func(r *http.Request) ([]byte, error) {
		name := strings.TrimSuffix(strings.TrimPrefix(r.URL.Path, "/v1/"), "/subscriptions")
		name = strings.Replace(name, "projects/1234/", "projects/shop/", 1)
		if r.Method == http.MethodGet && strings.HasSuffix(name, "-hidden") {
			return nil, errDenied
		}
		var none Request
		request := none.ProtoReflect().New()
		body, err := io.ReadAll(r.Body)
		if err == nil && len(body) > 0 {
			err = protojson.Unmarshal(body, request.Interface())
		}
		if err != nil {
			return nil, err
		}
		request.Set(request.Descriptor().Fields().ByName(field), protoreflect.ValueOfString(name))
		response, err := call(r.Context(), request.Interface().(Request))
		if err != nil {
			return nil, err
		}
		return protojson.Marshal(response)
	}
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := serve(r)
		if err != nil {
			// The client reads the cause from the body.
			cause := status.Convert(err)
			fields := map[string]any{"code": http.StatusBadRequest, "status": code.Code(cause.Code()).String(), "message": cause.Message()}
			body, _ = json.Marshal(map[string]any{"error": fields})
			w.WriteHeader(http.StatusBadRequest)
		}
		_, _ = w.Write(body)
	}
}

type service struct {
	*pstest.GServer
	// Whether a subscription has the longest retention, by its name.
	lasting *sync.Map
}

// CreateSubscription accepts the longest retention of Pub/Sub, where the fake has a limit of seven days.
func (s service) CreateSubscription(ctx context.Context, request *pb.Subscription) (*pb.Subscription, error) {
	isLasting := request.MessageRetentionDuration.AsDuration() == maxRetention
	if isLasting {
		request.MessageRetentionDuration = nil
	}
	created, err := s.GServer.CreateSubscription(ctx, request)
	if err == nil {
		s.lasting.Store(request.Name, isLasting)
	}
	return created, err
}

func (s service) GetSubscription(ctx context.Context, request *pb.GetSubscriptionRequest) (*pb.Subscription, error) {
	found, err := s.GServer.GetSubscription(ctx, request)
	if isLasting, _ := s.lasting.Load(request.Subscription); err == nil && isLasting == true {
		found = proto.CloneOf(found)
		found.MessageRetentionDuration = durationpb.New(maxRetention)
	}
	return found, err
}

// Publish enforces the size limits. Nobody may publish to a topic whose name ends in "-read-only".
func (s service) Publish(ctx context.Context, request *pb.PublishRequest) (*pb.PublishResponse, error) {
	if strings.HasSuffix(request.Topic, "-read-only") {
		return nil, errDenied
	}
	if proto.Size(request) > maxRequestBytes {
		return nil, status.Errorf(codes.InvalidArgument, "the request exceeds %d bytes", maxRequestBytes)
	}
	for _, message := range request.Messages {
		for name, value := range message.Attributes {
			if len(value) > maxAttributeBytes {
				return nil, status.Errorf(codes.InvalidArgument, "the attribute %s exceeds %d bytes", name, maxAttributeBytes)
			}
		}
	}
	return s.GServer.Publish(ctx, request)
}

// ListTopicSubscriptions fails for a missing topic, where the fake returns an empty list.
func (s service) ListTopicSubscriptions(
	ctx context.Context, request *pb.ListTopicSubscriptionsRequest,
) (*pb.ListTopicSubscriptionsResponse, error) {
	if _, err := s.GetTopic(ctx, &pb.GetTopicRequest{Topic: request.Topic}); err != nil {
		return nil, err
	}
	return s.GServer.ListTopicSubscriptions(ctx, request)
}

func (s service) ModifyAckDeadline(ctx context.Context, request *pb.ModifyAckDeadlineRequest) (*emptypb.Empty, error) {
	log.Printf("deadline subscription=%s seconds=%d", request.Subscription, request.AckDeadlineSeconds)
	return s.GServer.ModifyAckDeadline(ctx, request)
}

func (s service) StreamingPull(stream pb.Subscriber_StreamingPullServer) error {
	return s.GServer.StreamingPull(streamWithoutHeartbeats{stream})
}

// The fake answers a ping while it holds its only lock, and never releases the lock if the stream ends at that moment.
type streamWithoutHeartbeats struct {
	pb.Subscriber_StreamingPullServer
}

func (s streamWithoutHeartbeats) Recv() (*pb.StreamingPullRequest, error) {
	request, err := s.Subscriber_StreamingPullServer.Recv()
	if err == nil {
		request.ProtocolVersion = 0
	}
	return request, err
}
