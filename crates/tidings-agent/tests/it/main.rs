//! The binary as its users meet it: real agents on loopback, the command line, HTTP.

mod access;
mod churn;
mod cluster;
mod commands;
mod config;
#[cfg(feature = "consul")]
mod consul;
mod demo;
mod dns;
mod docs;
mod doctor;
mod drain;
mod entry;
mod errors;
mod events;
mod explain;
mod face;
mod harness;
mod hosts;
mod http;
mod insight;
mod keyring;
mod kills;
mod links;
mod logs;
mod machines;
mod metrics;
mod names;
mod noise;
mod openapi;
mod outside;
mod pages;
mod present;
mod removal;
mod requests;
mod routing;
mod services;
mod signals;
#[cfg(feature = "sim")]
mod sim;
mod size;
mod supervisor;
mod suspicion;
#[cfg(feature = "sim")]
mod swarm;
mod timeline;
mod tools;
mod topics;
mod traces;
mod ui;
