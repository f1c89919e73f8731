package dev.unanimo.http;

import java.net.http.HttpResponse.BodyHandler;
import java.net.http.HttpResponse.BodySubscriber;
import java.net.http.HttpResponse.BodySubscribers;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Flow;
import java.util.concurrent.SubmissionPublisher;
import java.util.function.Supplier;

/** Receives a whole body before the application's subscriber gets any of it, so that no stream can break off later. */
final class BufferingSubscriber<T> implements BodySubscriber<T> {
    private final BodySubscriber<byte[]> buffer = BodySubscribers.ofByteArray();
    private final CompletionStage<T> body;

    private BufferingSubscriber(Supplier<BodySubscriber<T>> target) {
        body = buffer.getBody().thenCompose(bytes -> replay(bytes, target.get()));
    }

    static <T> BodyHandler<T> before(BodyHandler<T> handler) {
        return response -> new BufferingSubscriber<>(() -> handler.apply(response));
    }

    private static <T> CompletionStage<T> replay(byte[] bytes, BodySubscriber<T> target) {
        var publisher = new SubmissionPublisher<List<ByteBuffer>>(Runnable::run, 1);
        publisher.subscribe(target);
        if (bytes.length > 0) {
            publisher.submit(List.of(ByteBuffer.wrap(bytes)));
        }
        publisher.close();
        return target.getBody();
    }

    @Override
    public CompletionStage<T> getBody() {
        return body;
    }

    @Override
    public void onSubscribe(Flow.Subscription subscription) {
        buffer.onSubscribe(subscription);
    }

    @Override
    public void onNext(List<ByteBuffer> item) {
        buffer.onNext(item);
    }

    @Override
    public void onError(Throwable error) {
        buffer.onError(error);
    }

    @Override
    public void onComplete() {
        buffer.onComplete();
    }
}
