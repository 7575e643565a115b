//! The cluster's settings as this worker uses them.

use super::base::Base;
use super::clients::Client;
use super::{WorkerCore, commands, respond};
use holdfast_proto::parameters::CommandProfile;
use holdfast_proto::resp::Limits;
use holdfast_proto::resp::decode::parse_integer;
use holdfast_proto::v1::PersistenceMode;
use std::net::IpAddr;
use std::time::Duration;

/// The least part of `maxmemory-clients`: with less nobody could set it right again.
const EVICT_BYTES_MIN: usize = 128 * 1024;

impl WorkerCore {
    /// What is used for each command or byte is kept where that is done.
    pub(super) fn take_settings(&mut self) {
        let rates = (self.base.settings.rate_limit, self.base.settings.user_rate_limits.clone());
        let admitted = self.base.settings.allow_list.clone();
        let spec = self.base.topology.spec.as_ref();
        for parameter in spec.map_or_default(|spec| self.base.settings.take(spec)) {
            tracing::error!(
                parameter,
                "the value makes no sense to this version: it stays as it was"
            );
        }
        let settings = &self.base.settings;
        let managed = settings.command_profile == CommandProfile::Managed;
        self.refused = commands::refused(managed, settings.scripting);
        let longest = Limits::AUTHENTICATED;
        let clients = &mut self.base.clients;
        clients.limits.bulk_len_max = settings.proto_max_bulk_len.min(longest.bulk_len_max);
        clients.limits.request_len_max =
            settings.client_query_buffer_limit.min(longest.request_len_max);
        clients.output_limits.set(settings.client_output_buffer_limit);
        let workers = self.base.config.worker_count.max(1) as usize;
        let evict_bytes = settings.maxmemory_clients.bytes(settings.maxmemory);
        let share = evict_bytes.map(|bytes| (bytes as usize / workers).max(EVICT_BYTES_MIN));
        clients.budget.evict_bytes = share.unwrap_or(usize::MAX);
        if self.base.settings.allow_list != admitted {
            self.dismiss_where(|core, client| !core.admits(client.addr.ip()));
        }
        if (self.base.settings.rate_limit, &self.base.settings.user_rate_limits)
            != (rates.0, &rates.1)
        {
            self.rates.take_rates(&mut self.base);
        }
        if self.forces_tls() {
            let plain_port = self.base.config.plain_port;
            self.dismiss_where(|_, client| client.local_addr.port() == plain_port);
        }
    }

    /// `force-tls`: is the plain port closed to clients? Not where it is the only one.
    pub fn forces_tls(&self) -> bool {
        self.base.settings.force_tls
            && self.base.config.tls_port != 0
            && self.base.config.plain_port != 0
    }

    /// `allow-list`: may clients come from there? The process's own come from nowhere.
    pub fn admits(&self, from: IpAddr) -> bool {
        from.is_unspecified() || self.base.settings.allow_list.admits(from)
    }

    fn dismiss_where(&mut self, is_chosen: impl Fn(&Self, &Client) -> bool) {
        let chosen = self.base.clients.iter().filter(|(_, client)| is_chosen(self, client));
        let chosen: Vec<_> = chosen.map(|(index, _)| index).collect();
        for index in chosen {
            self.dismiss(index);
            self.base.clients.mark(index);
        }
    }

    /// `loglevel`, for [`holdfast_platform::log_filter::set`].
    pub fn log_directives(&self) -> Option<&'static str> {
        self.base.settings.loglevel.directives()
    }

    /// `tcp-keepalive`: idle time before the first probe on a client's connection.
    pub fn keepalive(&self) -> Option<Duration> {
        let seconds = self.base.settings.tcp_keepalive;
        (seconds > 0).then(|| Duration::from_secs(seconds))
    }
}

impl Base {
    /// `timeout`: after so long an idle client is disconnected; 0: never.
    pub(super) fn idle_timeout_s(&self) -> u64 {
        /// As managed services have it.
        const MANAGED_S: u64 = 150;
        let managed = self.settings.command_profile == CommandProfile::Managed;
        self.settings.timeout.unwrap_or(if managed { MANAGED_S } else { 0 })
    }

    /// Most clients of the proxy.
    pub(super) fn clients_max(&self) -> usize {
        const LEAST: usize = 10_000;
        const PER_MIB: u64 = 4;
        let by_memory = || LEAST.max((self.settings.maxmemory / (1 << 20) * PER_MIB) as usize);
        let wanted = self.settings.maxclients.or(self.config.clients_max);
        wanted.unwrap_or_else(by_memory).min(self.config.clients_possible)
    }

    /// Whether this worker has its part of `maxclients`.
    pub(super) fn is_full(&self) -> bool {
        let workers = self.config.worker_count.max(1) as usize;
        self.clients.known() >= self.clients_max().div_ceil(workers)
    }

    /// Of the user "default"; empty: none needed.
    pub(super) fn password(&self) -> &str {
        self.topology.spec.as_ref().map_or("", |spec| &spec.password)
    }

    /// Number of logical databases.
    pub(super) fn databases(&self) -> u32 {
        match self.topology.spec.as_ref().map_or(0, |spec| spec.all_databases()) {
            0 => 16,
            databases => databases,
        }
    }

    /// The argument of a SELECT, read as a shard reads it.
    pub(super) fn database(&self, arg: &[u8]) -> Result<u16, &'static str> {
        let db = parse_integer(arg).ok_or(respond::NOT_AN_INTEGER)?;
        let db = u16::try_from(db).ok().filter(|db| u32::from(*db) < self.databases());
        db.ok_or(respond::DB_OUT_OF_RANGE)
    }

    pub(super) fn persistence(&self) -> PersistenceMode {
        match self.topology.spec.as_ref().map(|spec| spec.persistence()) {
            None | Some(PersistenceMode::Unspecified) => PersistenceMode::AofEverysec,
            Some(mode) => mode,
        }
    }

    /// `appendonly`.
    pub(super) fn has_aof(&self) -> bool {
        matches!(self.persistence(), PersistenceMode::AofAlways | PersistenceMode::AofEverysec)
    }
}
