/**
 * The transaction of a thread, and its headers. Applications need this package only to adapt an HTTP server
 * ({@link dev.unanimo.context.IncomingCall}) or client ({@link dev.unanimo.context.OutgoingCall}) of their own.
 */
package dev.unanimo.context;
