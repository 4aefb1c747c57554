//! The settings that [`Config`](super::Config) has no field for.

/// Further settings of a node, for [`Gossiper::with_extended_config`](crate::Gossiper::with_extended_config).
///
/// Programs can build a [`Config`](crate::Config) field by field, so that type cannot grow, whereas this one
/// can. Start from [`ExtendedConfig::default`] and change the fields that you need.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExtendedConfig {
    /// Whether state that is sent over a stream is compressed, if the peer also allows that. The default is
    /// `true`. Encryption does not hide compressed lengths, which depend on the content.
    pub compression: bool,
    /// Whether [health keys](crate::Key::is_health_key) overtake their owner's other writes on the way to and
    /// from this node. The default is `true`. See [`Gossiper::lookup_value`](crate::Gossiper::lookup_value).
    pub health_notices: bool,
    /// The maximum number of datagrams per second in which a busy node of a small cluster pushes its own writes
    /// straight to all peers. The default is 2,500. With 0, such writes wait for [`hold`](crate::Config::hold).
    pub push_datagrams: u32,
}

impl Default for ExtendedConfig {
    fn default() -> Self {
        Self { compression: true, health_notices: true, push_datagrams: 2_500 }
    }
}
