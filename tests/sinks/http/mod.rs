//! The HTTP sink.

mod rdf4j;
mod requests;
mod solr;
